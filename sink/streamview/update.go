package streamview

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"

	"outbox-relay/internal/fault"
)

// Keys of a stream's metadata that name its relay. They keep two relays from publishing to one stream.
const (
	OwnerSystemKey = "outbox-relay.system"
	OwnerSlotKey   = "outbox-relay.slot"
)

// Update adds to the stream's metadata, and replaces settings, which have the names of JetStream's API. The rest of the
// configuration stays as it is, even settings that the client library doesn't know.
func (s *Stream) Update(ctx context.Context, metadata map[string]string, settings map[string]any) error {
	var info struct{ Config map[string]json.RawMessage }
	merged := map[string]string{}
	err := s.call(ctx, "STREAM.INFO."+s.Name, "", &info)
	if err == nil && info.Config["metadata"] != nil {
		err = json.Unmarshal(info.Config["metadata"], &merged)
	}
	if err != nil {
		return fmt.Errorf("read stream %s: %w", s.Name, err)
	}
	maps.Copy(merged, metadata)
	config := map[string]any{}
	for name, value := range info.Config {
		config[name] = value
	}
	maps.Copy(config, settings)
	config["metadata"] = merged
	return fault.Wrap(s.callJSON(ctx, "STREAM.UPDATE."+s.Name, config, new(struct{})), "update stream %s", s.Name)
}
