package chaos

import (
	"sync"
	"time"

	"outbox-relay/internal/test/testenv"
)

// linkFault is a fault of the network between the relay that works and one side.
type linkFault struct {
	name        string
	slow        bool
	weight      int                          // of the fault at the link to NATS
	least, most int                          // how long it lasts, in milliseconds
	begin, end  func(*testenv.Proxy, chance) // end is nil where it ends by itself
}

// chance is what is drawn for a fault, the same for all its proxies.
type chance struct {
	direction testenv.Direction // one of the two
	latency   time.Duration
	bytes     int
	rate      int // bytes per second
}

var ofLinks = []linkFault{
	{name: "cut", begin: cut},
	{name: "cut for seconds", least: 500, most: 4000,
		begin: func(p *testenv.Proxy, c chance) { p.Refuse(true); cut(p, c) },
		end:   func(p *testenv.Proxy, _ chance) { p.Refuse(false) }},
	{name: "stalled", least: 500, most: 6000, begin: stall, end: resume},
	{name: "stalled in one direction", least: 500, most: 6000, begin: stallOne, end: resume},
	{name: "stalled for long", slow: true, least: 12_000, most: 17_000, begin: stall, end: resume},
	{name: "stalled, then cut", least: 500, most: 2000, begin: stallOne,
		end: func(p *testenv.Proxy, c chance) { cut(p, c); resume(p, c) }},
	{name: "slow", least: 1000, most: 3000,
		begin: func(p *testenv.Proxy, c chance) { p.Delay(c.latency) },
		end:   func(p *testenv.Proxy, _ chance) { p.Delay(0) }},
	{name: "throttled", weight: often, least: 1000, most: 5000, // to 64 kbit/s to 1 Mbit/s
		begin: func(p *testenv.Proxy, c chance) { p.Throttle(c.rate) },
		end:   func(p *testenv.Proxy, _ chance) { p.Throttle(0) }},
	{name: "half closed", begin: func(p *testenv.Proxy, c chance) { p.HalfClose(c.direction) }},
	{name: "truncated", least: 200, most: 1000, begin: func(p *testenv.Proxy, c chance) { p.TruncateAfter(c.direction, c.bytes) }},
}

func cut(p *testenv.Proxy, _ chance)      { p.Cut() }
func stall(p *testenv.Proxy, _ chance)    { p.Stall(true) }
func stallOne(p *testenv.Proxy, c chance) { p.StallDirection(c.direction, true) }
func resume(p *testenv.Proxy, _ chance)   { p.Stall(false) }

func (f linkFault) strike(s *season, proxies []*testenv.Proxy) injury {
	c := chance{testenv.Upstream, s.between(20, 300), s.random.IntN(64 << 10), 8000 << s.random.IntN(5)}
	if s.random.IntN(2) == 0 {
		c.direction = testenv.Downstream
	}
	for _, p := range proxies {
		f.begin(p, c)
	}
	end := sync.OnceFunc(func() {
		for _, p := range proxies {
			if f.end != nil {
				f.end(p, c)
			}
		}
	})
	time.AfterFunc(linkLimit, end)
	return injury{s.between(f.least, f.most), end}
}

// linkLimit ends a fault of a link even if the fault beside it is still striking. A fast stop of Postgres waits until the
// relay has heard of it, so a stall toward the relay would otherwise never end.
const linkLimit = stopLimit - 10*time.Second

// linkFaults lists the faults of both sides.
func linkFaults() (all []fault) {
	for _, f := range ofLinks {
		all = append(all,
			fault{name: "link to Postgres " + f.name, on: links, slow: f.slow, strike: func(s *season) injury {
				return f.strike(s, []*testenv.Proxy{s.worker().postgres})
			}},
			fault{name: "link to NATS " + f.name, on: links, slow: f.slow, weight: f.weight, strike: func(s *season) injury {
				return f.strike(s, s.worker().nats)
			}})
	}
	return all
}
