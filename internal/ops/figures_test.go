package ops

import (
	"strings"
	"testing"

	"github.com/dustin/go-humanize"

	"outbox-relay/internal/ops/figure"
)

func TestFiguresForPeople(t *testing.T) {
	for got, want := range map[string]string{
		humanize.Comma(0): "0", humanize.Comma(999): "999", humanize.Comma(1_000): "1,000", humanize.Comma(-1_234_567): "-1,234,567",
		humanize.Comma(figure.Coarse(999)): "999", humanize.Comma(figure.Coarse(399_205)): "399,000", humanize.Comma(figure.Coarse(9_998_716)): "10,000,000",
		figure.Size(1023): "1023 B", figure.Size(1536): "1.5 KiB", figure.Size(16 << 20): "16 MiB",
		seconds(0.25): "0.2 s", seconds(75): "75 s", seconds(754): "12 min 34 s", seconds(7384): "2 h 3 min", seconds(200_000): "2 d 7 h",
		figure.Rows(1): "1 row", figure.RowsAre(2): "2 rows are",
		strings.Join(wrap("a long line of words", 10), "|"):               "a long|  line of|  words",
		strings.Join(wrap("run `outbox-relay park 'a  b'` now", 10), "|"): "run|  `outbox-relay park 'a  b'`|  now",
	} {
		if got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
