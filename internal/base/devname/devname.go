// Package devname has the names under which `outbox-relay dev` works, so that the other commands recognize it. It is pure.
package devname

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"
)

// SlotPrefix begins the name of every slot of dev.
const SlotPrefix = "outbox_dev_"

// Slot returns the slot that dev uses in place of the configured one. It is also the application_name of dev's own connection.
// All databases of a cluster share the names of slots, so each database has another.
func Slot(database, configured string) string {
	sum := sha256.Sum256([]byte(database + "/" + configured))
	return SlotPrefix + hex.EncodeToString(sum[:6])
}

// IsSlot reports whether a slot is one of dev.
func IsSlot(slot string) bool { return strings.HasPrefix(slot, SlotPrefix) }

// Token returns the first token of the subjects of a database whose dev can't have the default stream. In upper case, it is
// the stream's name. taken is the first token that is configured.
func Token(database, taken string) string {
	token := strings.Map(func(r rune) rune {
		if 'a' <= r && r <= 'z' || '0' <= r && r <= '9' || r == '_' || r == '-' {
			return r
		}
		return '_'
	}, strings.ToLower(database))
	if token != database || token == taken || token == "events" || strings.HasPrefix(token, "_") {
		sum := sha256.Sum256([]byte(database))
		return strings.TrimLeft(token+"_"+hex.EncodeToString(sum[:3]), "_")
	}
	return token
}
