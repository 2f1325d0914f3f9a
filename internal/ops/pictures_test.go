package ops_test

import (
	"bytes"
	"cmp"
	"image"
	"image/color"
	"image/draw"
	"image/png"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"outbox-relay/internal/ops"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/replication"
)

// The page tells an operator how the relay is: events flow, some are parked, NATS is unreachable, or another relay
// holds the slot. With STATUS_PICTURES, the folder of the docs, it also takes a picture of each.
func TestPageTellsWhatIsWrong(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	e := newEndsOn(t, testenv.OwnPostgres(t, map[string]string{"max_slot_wal_keep_size": "1GB"}))
	standby := serve(t, e.config(), withToken)
	server := e.sql.Config()
	postgres := testenv.NewProxy(t, net.JoinHostPort(server.Host, strconv.Itoa(int(server.Port))))
	e.through(t, postgres.Addr())
	nats := testenv.NewProxy(t, strings.TrimPrefix(e.nats, "nats://"))
	e.nats = "nats://" + nats.Addr()
	s := serve(t, e.config(), withToken)
	s.run()
	s.await("/readyz", 200, "streaming")
	e.load(t)
	b := newBrowser(t)
	b.open("http://" + s.addr + "/")

	b.says("state", `^[\d.,]+ events per second, .* from commit to ack$`)
	b.await("the latest events", `document.querySelectorAll("#latest a").length === 8`)
	b.picture("status", "light", "dark", `parseFloat(document.querySelector("#events path.curve").getAttribute("d").slice(1)) < 70`)

	e.exec(t, `insert into events (aggregate_type, event_type, payload)
		select 'invoice', 'rendered', jsonb_build_object('pdf', repeat('A', 2000000 + 300000 * i)) from generate_series(1, 2) i`)
	b.says("attention", `^2 parked events need a fix$`)
	b.picture("status-parked", "dark", "light", `true`)
	e.exec(t, withoutFailures)

	nats.Refuse(true)
	nats.Cut()
	b.says("state", `^NATS unreachable for \d+.s$`)
	b.says("slot-note", `^of WAL held, reserved\nsafe for another [\d.,]+.[GM]iB$`)
	b.says("danger", `^Events wait in .* of WAL; Postgres keeps up to 1.GiB for the slot`)
	b.await("the stream to be marked", `[...document.querySelectorAll(".failing")].map((e) => e.id).join() === "stream"`)
	b.picture("status-away", "light", "dark", `parseInt(document.querySelector("#state").textContent.match(/\d+/)) >= 45`)
	const interruption = `[...document.querySelectorAll("#log li")].find((e) => e.textContent.includes("publishing is interrupted"))`
	b.await("a warning that lasts", interruption+`?.className === ""`)
	nats.Refuse(false)
	b.await("the warning to end", interruption+`.textContent.startsWith("warning, ended")`)
	b.await("the end of the outage", `document.body.dataset.state === "well" && !document.querySelector(".failing")`)

	postgres.Refuse(true)
	postgres.Cut()
	b.says("state", `^Postgres unavailable`)
	b.await("the slot to be marked", `document.querySelector(".failing").id === "slot"`)
	b.says("log", `check that Postgres is running`)
	postgres.Refuse(false)
	b.await("the remedies to go", `!/remedy|check that/.test(document.querySelector("#log").textContent)`)
	b.await("the end of that outage", `document.body.dataset.state === "well"`)

	standby.run()
	standby.await("/readyz", 200, "standby")
	b.open("http://" + standby.addr + "/")
	b.says("state", `^Ready to take over$`)
	b.says("danger", `^Another relay \(127\.0\.0\.1\) holds the slot\.$`)
	b.await("neutral colours", `document.body.dataset.state === "neutral"`)
	b.picture("status-standby", "dark", "light", `true`)

	// The holder's survey shares its problems.
	holder := e.config()
	admin := ops.Admin{Postgres: holder.Postgres, Table: holder.Table, Sink: holder.Sink(replication.System{})}
	var surveying sync.WaitGroup
	surveying.Go(func() { admin.Survey(t.Context(), s.relay) })
	t.Cleanup(surveying.Wait)
	nats.Refuse(true)
	nats.Cut()
	b.says("state", `^The active relay can't publish$`)
	b.says("cause", `^publishing to the stream is interrupted`)
}

// says waits until an element shows a text that matches the pattern.
func (b *browser) says(id, pattern string) {
	b.Helper()
	b.await(id+" to say "+pattern, `((e) => e.checkVisibility() && new RegExp(`+quoted(pattern)+`).test(e.textContent))(document.getElementById(`+quoted(id)+`))`)
}

// picture takes pictures of the page for the docs, on a desktop and on a phone, once the script ready gives true.
func (b *browser) picture(name, desktop, phone, ready string) {
	b.Helper()
	folder := os.Getenv("STATUS_PICTURES")
	if folder == "" {
		return
	}
	testenv.EventuallyWithin(b, 4*time.Minute, name+" to be ready", func() bool { return eval[bool](b, ready) })
	for _, look := range []struct {
		name, scheme     string
		width, maxHeight int64
	}{{name, desktop, 1000, 1400}, {name + "-phone", phone, 390, 2200}} {
		b.scheme(look.scheme, "reduce")
		b.size(look.width, 100)
		b.size(look.width, min(look.maxHeight, eval[int64](b, `document.documentElement.scrollHeight`)))
		b.await("the charts to fit", chartsFit)
		screen, err := png.Decode(bytes.NewReader(do(b, chromedp.CaptureScreenshot())))
		if err != nil {
			b.Fatal(err)
		}
		var small bytes.Buffer
		if err := (&png.Encoder{CompressionLevel: png.BestCompression}).Encode(&small, paletted(screen)); err != nil {
			b.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(folder, look.name+".png"), small.Bytes(), 0o644); err != nil {
			b.Fatal(err)
		}
	}
}

// paletted reduces a picture to its 256 most frequent colours, which makes its file much smaller.
func paletted(screen image.Image) image.Image {
	area, pixels := screen.Bounds(), map[color.Color]int{}
	for y := area.Min.Y; y < area.Max.Y; y++ {
		for x := area.Min.X; x < area.Max.X; x++ {
			pixels[screen.At(x, y)]++
		}
	}
	colors := slices.SortedFunc(maps.Keys(pixels), func(a, b color.Color) int { return cmp.Compare(pixels[b], pixels[a]) })
	small := image.NewPaletted(area, colors[:min(len(colors), 256)])
	draw.Draw(small, area, screen, area.Min, draw.Src)
	return small
}
