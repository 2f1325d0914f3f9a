package main

// This file builds examples/testdata/recorder, from the checkout and from 1.2.0.

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"outbox-relay/internal/test/testenv/machine"
)

// releasedInbox is the commit of version 1.2.0.
const releasedInbox = "0f45e2fc"

// recorder is a consumer that inserts each payload into the table effects.
type recorder struct {
	command []string
	// tablesSQL creates its inbox.
	tablesSQL string
}

// recorderPair has the two recorders in one language.
type recorderPair struct {
	name              string
	released, current recorder
}

// buildRecorders builds them once. It leaves TypeScript out if Node.js isn't installed.
func (s *servers) buildRecorders(ctx context.Context) ([]recorderPair, error) {
	if s.recorders != nil {
		return s.recorders, nil
	}
	module, err := machine.RunGo(ctx, "", nil, "env", "GOMOD")
	if err != nil {
		return nil, err
	}
	// npm writes into the project, so the checkout is copied, too.
	err = runScript(ctx, filepath.Dir(module), `mkdir "$1" "$2"; git archive `+releasedInbox+` examples inbox | tar -x -C "$1"
		git ls-files -z --cached --others --exclude-standard examples inbox | xargs -0 tar -c | tar -x -C "$2"`, s.path("released"), s.path("current"))
	if err != nil {
		return nil, err
	}
	released, releasedErr := buildRecordersOfSource(ctx, s.path("released"))
	current, currentErr := buildRecordersOfSource(ctx, s.path("current"))
	if err := errors.Join(releasedErr, currentErr); err != nil {
		return nil, err
	}
	s.pool = recorder{[]string{s.path("pool")}, current[0].tablesSQL}
	if _, err := machine.RunGo(ctx, filepath.Join(s.path("current"), "examples"), nil, "build", "-buildvcs=false", "-o", s.pool.command[0], "./testdata/pool"); err != nil {
		return nil, err
	}
	for i, name := range []string{"Go", "TypeScript"}[:len(current)] {
		s.recorders = append(s.recorders, recorderPair{name, released[i], current[i]})
	}
	return s.recorders, nil
}

// buildRecordersOfSource returns the recorder in Go, and then the one in TypeScript.
func buildRecordersOfSource(ctx context.Context, source string) ([]recorder, error) {
	tables, err := os.ReadFile(filepath.Join(source, "inbox", "inbox.sql"))
	if err != nil {
		return nil, err
	}
	inGo := recorder{[]string{filepath.Join(source, "recorder")}, string(tables)}
	_, err = machine.RunGo(ctx, filepath.Join(source, "examples"), []string{"CGO_ENABLED=0"}, "build", "-buildvcs=false", "-o", inGo.command[0], "./testdata/recorder")
	node, notInstalled := exec.LookPath("node")
	if err != nil || notInstalled != nil {
		return []recorder{inGo}, err
	}
	project := filepath.Join(source, "examples", "node")
	err = runScript(ctx, project, `cp ../testdata/recorder/*.ts .; npm install --no-audit --no-fund --ignore-scripts; npx tsc`)
	return []recorder{inGo, {[]string{node, filepath.Join(project, "dist", "recorder.js")}, string(tables)}}, err
}

func runScript(ctx context.Context, dir, script string, args ...string) error {
	cmd := exec.CommandContext(ctx, "sh", append([]string{"-e", "-c", script, "sh"}, args...)...)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", script, err, out)
	}
	return nil
}
