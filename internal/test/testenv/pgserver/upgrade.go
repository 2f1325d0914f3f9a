package pgserver

import (
	"context"
	"errors"
	"fmt"
)

// Upgrade moves the databases of another cluster into this one, which must be new, by pg_upgrade. Both must be
// stopped.
func (c *Cluster) Upgrade(ctx context.Context, from *Cluster) error {
	if c.Running() || from.Running() {
		return errors.New("upgrade a cluster: the old or the new one is still running")
	}
	out, err := c.command(ctx, "pg_upgrade", "--username", "postgres", "--old-bindir", from.Bin(), "--new-bindir", c.Bin(),
		"--old-datadir", from.data(), "--new-datadir", c.data(), "--socketdir", c.dir).CombinedOutput()
	if err != nil {
		return fmt.Errorf("pg_upgrade: %w\n%s", err, out)
	}
	return nil
}
