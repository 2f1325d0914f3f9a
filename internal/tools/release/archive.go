package main

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"outbox-relay/internal/base/version"
)

const (
	systemdUnit = "deploy/systemd/outbox-relay.service"
	// chartFile is the name that `helm package` would choose.
	chartFile = "outbox-relay-" + version.Number + ".tgz"
)

// member is a file of an archive.
type member struct {
	// name is its path in the archive, and source its path on this machine.
	name, source string
	mode         int64
}

// archive packs the binary and the bundled files into one folder.
func (r *release) archive(path, folder, binary, system string) error {
	members := []member{{filepath.Join(folder, "outbox-relay"), binary, 0o755}}
	for _, name := range r.bundled {
		members = append(members, member{filepath.Join(folder, name), filepath.Join(r.source, name), 0o644})
	}
	if system == "linux" {
		// Install scripts written for earlier archives expect the unit next to the binary.
		members = append(members, member{filepath.Join(folder, filepath.Base(systemdUnit)), filepath.Join(r.source, systemdUnit), 0o644})
	}
	return r.writeTarball(path, members)
}

// packageChart packs the chart's folder. A packaged chart is only a tar.gz of it, so a release doesn't need Helm.
func (r *release) packageChart(path string) error {
	var members []member
	for _, name := range r.bundled {
		if inChart, found := strings.CutPrefix(name, "deploy/helm/outbox-relay/"); found {
			members = append(members, member{filepath.Join("outbox-relay", inChart), filepath.Join(r.source, name), 0o644})
		}
	}
	return r.writeTarball(path, members)
}

// writeTarball writes a tar.gz that depends only on the members and the release's time.
func (r *release) writeTarball(path string, members []member) (err error) {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	packed := gzip.NewWriter(file)
	files := tar.NewWriter(packed)
	for _, m := range members {
		if err := r.add(files, m.name, m.source, m.mode); err != nil {
			return err
		}
	}
	return errors.Join(files.Close(), packed.Close())
}

// listBundledFiles returns the sorted paths of the docs and of the files that they refer to. It asks
// git, so that untracked files, such as node_modules or local credentials, stay out of a release.
func (r *release) listBundledFiles(ctx context.Context) ([]string, error) {
	out, err := r.git(ctx, "ls-files", "-z", "--", "LICENSE", "README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "deploy", "docs", "examples")
	if err != nil {
		return nil, err
	}
	return strings.Split(strings.TrimSuffix(out, "\x00"), "\x00"), nil
}

func (r *release) add(files *tar.Writer, name, path string, mode int64) error {
	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	header := &tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: mode, Size: int64(len(content)), ModTime: r.time, Format: tar.FormatUSTAR}
	if err := files.WriteHeader(header); err != nil {
		return err
	}
	_, err = files.Write(content)
	return err
}
