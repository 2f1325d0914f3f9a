package main

import (
	"encoding/xml"
	"fmt"
	"os"
	"slices"
	"strings"

	"outbox-relay/internal/tools/bench/measure"
)

// Measures of the picture, in pixels.
const (
	left   = 290 // where bars begin
	right  = 750 // where the largest ends
	row    = 22
	bar    = 14
	top    = 70
	bottom = 30
)

// draw writes the picture, if a file is named.
func (r Report) draw(path string) error {
	if path == "" {
		return nil
	}
	return os.WriteFile(path, []byte(r.picture()), 0o644)
}

// picture shows latency above throughput.
func (r Report) picture() string {
	var latency, throughput strings.Builder
	above, below := r.drawLatency(&latency), r.drawThroughput(&throughput)
	return fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" font-family="sans-serif" font-size="12" fill="#333">
<rect width="100%%" height="100%%" fill="#fff"/>
%[3]s<g transform="translate(0 %d)">
%s</g>
</svg>
`, right+110, above+below, &latency, above, &throughput)
}

// drawLatency shows p50 as a bar and p99 as a mark for each pace. It returns the height.
func (r Report) drawLatency(b *strings.Builder) int {
	rows := slices.DeleteFunc(slices.Clone(r.Latency), func(l Latency) bool { return len(l.Runs) == 0 })
	p50, p99, longest := make([]float64, len(rows)), make([]float64, len(rows)), 1.0
	for i, l := range rows {
		p50[i] = measure.Over(l.Runs, func(run LatencyRun) float64 { return run.P50 }).Median()
		p99[i] = measure.Over(l.Runs, func(run LatencyRun) float64 { return run.P99 }).Median()
		longest = max(longest, p99[i])
	}
	text(b, 10, 20, "Milliseconds from the insert to the consumer: p50 (bar) and p99 (mark)")
	y, scale := top/2, (right-left)/longest
	for i, l := range rows {
		text(b, 10, y+11, l.Pace.Name)
		fmt.Fprintf(b, `<rect x="%d" y="%d" width="%.1f" height="%d" fill="#3b7dd8"/>`+"\n", left, y, p50[i]*scale, bar)
		mark(b, left+p99[i]*scale, y, "#123")
		text(b, right+16, y+11, fmt.Sprintf("%.1f / %.1f", p50[i], p99[i]))
		y += row
	}
	return y + row
}

// drawThroughput shows, for each workload, the relay's rate as a bar with its spread, and the best reader and
// publishing without Postgres as marks; pg_recvlogical is 1. It returns the height.
func (r Report) drawThroughput(b *strings.Builder) int {
	var rows []Throughput
	largest := 1.0
	for _, t := range r.Throughput {
		if len(t.Rounds) > 0 {
			rows = append(rows, t)
			largest = max(largest, slices.Max(t.over(Round.ratio)), t.over(Round.best).Median(), t.over(Round.raw).Median())
		}
	}
	x := func(ratio float64) float64 { return left + ratio/largest*(right-left) }
	height := top + row*len(rows) + bottom
	text(b, 10, 20, "Events per second, as ratios: pg_recvlogical, which writes the same backlog to a file, is 1")
	legend(b)
	fmt.Fprintf(b, `<path d="M%.1f %d V%d" stroke="#999" stroke-dasharray="4 3"/>`+"\n", x(1), top-8, height-bottom+4)
	text(b, x(1)-3, height-10, "1")
	for i, t := range rows {
		t.drawRow(b, top+row*i, x)
	}
	return height
}

func legend(b *strings.Builder) {
	fmt.Fprintf(b, `<rect x="%d" y="36" width="24" height="%d" fill="#3b7dd8"/>`+"\n", left, bar)
	text(b, left+30, 47, "relay (median; least to greatest)")
	mark(b, left+250, 36, "#d9822b")
	text(b, left+258, 47, "reader that discards")
	mark(b, left+400, 36, "#3a9d5d")
	text(b, left+408, 47, "without Postgres")
}

func (t Throughput) drawRow(b *strings.Builder, y int, x func(float64) float64) {
	ratio := t.over(Round.ratio)
	text(b, 10, y+11, t.Workload.Name)
	fmt.Fprintf(b, `<rect x="%d" y="%d" width="%.1f" height="%d" fill="#3b7dd8"/>`+"\n", left, y, x(ratio.Median())-left, bar)
	fmt.Fprintf(b, `<path d="M%.1f %d H%.1f" stroke="#123" stroke-width="2"/>`+"\n", x(slices.Min(ratio)), y+bar/2, x(slices.Max(ratio)))
	mark(b, x(t.over(Round.best).Median()), y, "#d9822b")
	mark(b, x(t.over(Round.raw).Median()), y, "#3a9d5d")
	text(b, right+16, y+11, fmt.Sprintf("%.2f", ratio.Median()))
}

func mark(b *strings.Builder, x float64, y int, colour string) {
	fmt.Fprintf(b, `<path d="M%.1f %d v%d" stroke="%s" stroke-width="3"/>`+"\n", x, y-2, bar+4, colour)
}

func text(b *strings.Builder, x float64, y int, s string) {
	fmt.Fprintf(b, `<text x="%.1f" y="%d">`, x, y)
	_ = xml.EscapeText(b, []byte(s)) // a Builder takes everything
	b.WriteString("</text>\n")
}
