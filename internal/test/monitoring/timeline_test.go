package monitoring

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

const scrapeInterval = 30 * time.Second

// scraped has the values of one scrape. A key is a metric's name with its labels. It is nil if the scrape has failed.
type scraped map[string]string

// targets has a scrape for each instance that Prometheus knows.
type targets map[string]scraped

// timeline has the targets of each scrapeInterval.
type timeline []targets

// hold appends a state that lasts for so long.
func (l timeline) hold(d time.Duration, state targets) timeline {
	return slices.Concat(l, slices.Repeat(timeline{state}, int(d/scrapeInterval)))
}

// end returns the time of the last scrape.
func (l timeline) end() time.Duration { return time.Duration(len(l)-1) * scrapeInterval }

// describe returns the beginning of a test for promtool. Lines of expectPages follow it.
func (l timeline) describe(name string) string {
	values := map[string][]string{}
	for i, state := range l {
		for instance, metrics := range state {
			all := scraped{"up": "1"}
			if metrics == nil {
				all["up"] = "0"
			}
			maps.Copy(all, metrics)
			for key, value := range all {
				metric, labels, _ := strings.Cut(strings.TrimSuffix(key, "}"), "{")
				id := fmt.Sprintf(`%s{job="outbox-relay",instance=%q,%s}`, metric, instance, labels)
				if values[id] == nil {
					values[id] = slices.Repeat([]string{"stale"}, len(l))
				}
				values[id][i] = value
			}
		}
	}
	var text strings.Builder
	fmt.Fprintf(&text, "- name: %q\n  interval: 30s\n  input_series:\n", name)
	for _, id := range slices.Sorted(maps.Keys(values)) {
		fmt.Fprintf(&text, "  - {series: %q, values: %q}\n", id, strings.Join(values[id], " "))
	}
	return text.String() + "  promql_expr_test:\n"
}

// expectPages requires that each of these critical alerts has fired once up to a time, and is still firing, and that no other has fired.
func expectPages(at time.Duration, alerts ...string) string {
	var samples []string
	for _, alert := range alerts {
		samples = append(samples, fmt.Sprintf(`{labels: '{alertname="OutboxRelay%s"}', value: 1}`, alert))
	}
	const pages = `ALERTS{alertstate="firing", severity="critical"}`
	const line = "  - {eval_time: %s, expr: 'count by (alertname) (%s)', exp_samples: [%s]}\n"
	return fmt.Sprintf(line, at, pages, strings.Join(samples, ", ")) + fmt.Sprintf(line, at, "max_over_time("+pages+"[1d])", strings.Join(samples, ", "))
}
