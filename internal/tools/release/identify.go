package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"outbox-relay/internal/base/version"
)

// identify sets the release's commit, version and time.
func (r *release) identify(ctx context.Context) (err error) {
	if r.commit, err = r.git(ctx, "rev-parse", "HEAD"); err != nil {
		return err
	}
	changes, err := r.git(ctx, "status", "--porcelain", "--untracked-files=no")
	if err != nil {
		return err
	}
	// An archive leaves untracked files out, but the compiler doesn't.
	newSources, err := r.git(ctx, "ls-files", "--others", "--exclude-standard", "--", "*.go")
	if err != nil {
		return err
	}
	if changes != "" || newSources != "" {
		r.commit += version.WithChanges
	}
	tags, err := r.git(ctx, "tag", "--points-at", "HEAD", "--list", "v[0-9]*", "[0-9]*.[0-9]*.[0-9]*")
	if err != nil {
		return err
	}
	if r.version, err = chooseVersion(r.commit, strings.Fields(tags), r.requiredTag); err != nil {
		return err
	}
	r.time, err = r.chooseArchiveTime(ctx)
	return err
}

// chooseVersion returns version.Tag only for the unchanged commit with that tag. Any other checkout gets a development version.
// It fails for another version's tag, or if requiredTag is set and the checkout isn't exactly that tag.
func chooseVersion(commit string, tags []string, requiredTag string) (string, error) {
	for _, tag := range append(tags, requiredTag) {
		if tag != "" && tag != version.Tag {
			return "", fmt.Errorf("the tag is %s, but the source has version %s: remove the wrong tag from the commit or from TAG, "+
				"or change Number in internal/base/version/version.go and tag that commit", tag, version.Tag)
		}
	}
	switch {
	case len(tags) > 0 && !strings.HasSuffix(commit, version.WithChanges):
		return version.Tag, nil
	case requiredTag != "":
		return "", fmt.Errorf("TAG is %s, but the checkout is commit %s: create or check out that tag, and leave no changes; or unset TAG",
			requiredTag, commit)
	}
	return version.Development(commit), nil
}

// chooseArchiveTime returns SOURCE_DATE_EPOCH, or the commit's time if that is not set.
func (r *release) chooseArchiveTime(ctx context.Context) (_ time.Time, err error) {
	epoch := os.Getenv("SOURCE_DATE_EPOCH")
	if epoch == "" {
		if epoch, err = r.git(ctx, "log", "-1", "--format=%ct"); err != nil {
			return time.Time{}, err
		}
	}
	seconds, err := strconv.ParseInt(epoch, 10, 64)
	if err != nil {
		return time.Time{}, fmt.Errorf("SOURCE_DATE_EPOCH: %w: give seconds since 1970", err)
	}
	return time.Unix(seconds, 0).UTC(), nil
}

var builderImage = regexp.MustCompile(`(?m)^FROM .*golang:(\d+\.\d+\.\d+)`)

// readToolchain returns the Go that builds the image, such as go1.26.12. The go command downloads it if the machine has another.
func readToolchain(source string) (string, error) {
	dockerfile, err := os.ReadFile(filepath.Join(source, "Dockerfile"))
	if err != nil {
		return "", err
	}
	match := builderImage.FindSubmatch(dockerfile)
	if match == nil {
		return "", errors.New("the Dockerfile names no exact version of Go: build FROM an image such as golang:1.26.12-alpine")
	}
	return "go" + string(match[1]), nil
}
