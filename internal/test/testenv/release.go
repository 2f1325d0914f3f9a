package testenv

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv/cache"
	"outbox-relay/internal/test/testenv/machine"
)

// Release is an earlier release whose stored data this checkout must open.
type Release struct {
	Version string
	Commit  string
	Schema  int // the number of its last migration
}

// Releases lists the releases, oldest first.
var Releases = []Release{
	{Version: "0.1", Commit: "86ddae5", Schema: 3},
	{Version: "0.2", Commit: "5f09a50", Schema: 11},
	{Version: "0.3", Commit: "003d8c0", Schema: 12},
	{Version: "0.4", Commit: "a577305", Schema: 13},
	{Version: "0.5", Commit: "25de58a", Schema: 13},
	{Version: "0.6", Commit: "7436650", Schema: 14},
	{Version: "0.7", Commit: "046f42a7", Schema: 15},
	{Version: "1.0.0", Commit: "051021b3", Schema: 16},
	{Version: "1.1.0", Commit: "462289d5", Schema: 16},
	{Version: "1.2.0", Commit: Commit120, Schema: 16},
	{Version: "1.3.0", Commit: "07a2b110", Schema: 17},
}

// Commit120 is release 1.2.0, for the tests that are about that release, and not about the last one.
const Commit120 = "0f45e2fc"

// LastRelease returns the release to which this checkout can be rolled back.
func LastRelease() Release { return Releases[len(Releases)-1] }

// ReleaseSource returns a folder with the files of a commit or tag of this repository. The folder is
// cached across runs, and must not be changed. The test is at least in the tier ci.
func ReleaseSource(tb testing.TB, revision string) string {
	tb.Helper()
	git := Program(tb, "git")
	tar := Program(tb, "tar")
	root, err := moduleRoot()
	if err != nil {
		tb.Fatal(err)
	}
	out, err := exec.CommandContext(tb.Context(), git, "-C", root, "rev-parse", "--verify", revision+"^{commit}").CombinedOutput()
	if err != nil {
		tb.Fatalf("find release %s: %v: this test needs a clone with the whole history\n%s", revision, err, out)
	}
	commit := strings.TrimSpace(string(out))
	folder, err := cache.Folder(tb.Context(), "release-"+commit, func(work, _ string) (string, error) {
		archive := filepath.Join(work, "source.tar")
		if err := cache.Run(tb.Logf, exec.CommandContext(tb.Context(), git, "-C", root, "archive", "-o", archive, commit)); err != nil {
			return "", err
		}
		if err := cache.Run(tb.Logf, exec.CommandContext(tb.Context(), tar, "-xf", archive, "-C", work)); err != nil {
			return "", err
		}
		return work, os.Remove(archive)
	})
	if err != nil {
		tb.Fatalf("extract release %s: %v", revision, err)
	}
	return folder
}

// ReleaseBinary builds the relay of a commit or tag, and returns its path. The binary is cached across
// runs. The test is at least in the tier ci.
func ReleaseBinary(tb testing.TB, revision string) string {
	tb.Helper()
	return buildFromRelease(tb, revision, "bin", program{pkg: "."}, "outbox-relay")
}

// ReleasedExampleBinary returns the path of the program in a folder of a release's examples.
func ReleasedExampleBinary(tb testing.TB, revision, folder string) string {
	tb.Helper()
	return buildFromRelease(tb, revision, "example-"+folder, program{module: "examples", pkg: "./" + folder}, folder)
}

// buildFromRelease builds a program once into the cache. The suffix tells its folder from those of the release's other programs.
func buildFromRelease(tb testing.TB, revision, suffix string, p program, name string) string {
	tb.Helper()
	source := ReleaseSource(tb, revision)
	folder, err := cache.Folder(tb.Context(), filepath.Base(source)+"-"+suffix, func(work, _ string) (string, error) {
		_, err := machine.RunGo(tb.Context(), filepath.Join(source, p.module), nil, "build", "-buildvcs=false", "-o", filepath.Join(work, name), p.pkg)
		return work, err
	})
	if err != nil {
		tb.Fatalf("build release %s: %v", revision, err)
	}
	return filepath.Join(folder, name)
}

// DowngradeToSchema2 is SQL that takes from a migrated public.events the tables, columns and functions that
// schema 2 lacks.
const DowngradeToSchema2 = `
	drop table outbox_relay_batches, outbox_relay_backlog, outbox_relay_secret, outbox_relay_skipped, outbox_relay_changes, outbox_relay_readers, outbox_relay_deferred,
		outbox_relay_recent, outbox_relay_lost, outbox_relay_holds;
	drop function outbox_relay_rotate_secret, outbox_relay_emit_deferred;
	drop function outbox_retry, outbox_retry_all, outbox_relay_ask, outbox_relay_check_partition_key, outbox_relay_add_partitions,
		outbox_relay_drop_partitions, outbox_emit(text, text, text, text, jsonb), outbox_emit(text, text, bytea, text, jsonb);
	drop index events_failed_at_index;
	alter table outbox_relay_history replica identity default;
	alter table outbox_relay_leftovers drop refused, drop refused_at;
	alter table outbox_relay_checkpoints drop backfilled, drop backlog_end, drop others_subject, drop constraint outbox_relay_checkpoints_phase_check,
		add constraint outbox_relay_checkpoints_phase_check check (phase in ('creating', 'streaming'));
	delete from events_migrations where version_id > 2`
