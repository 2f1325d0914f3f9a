package route

import "testing"

func TestWiden(t *testing.T) {
	others := []string{"shop.ann.paid", "shop.ann.placed", "bank.bob.paid"}
	for pattern, want := range map[string]string{
		"shop.bob.placed": "shop.*.placed",
		"bank.eve.sent":   "bank.*.*",
		"mail.eve.sent":   "mail.eve.sent",
		"shop.ann":        "shop.ann",
	} {
		if got := Widen(pattern, others); got != want {
			t.Errorf("%s: got %s, want %s", pattern, got, want)
		}
	}
}
