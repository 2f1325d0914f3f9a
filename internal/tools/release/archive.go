package main

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
)

const systemdUnit = "deploy/systemd/outbox-relay.service"

// archive writes a tar.gz of the binary and the bundled files, in one folder. It
// depends on nothing but the files' content and the release's time.
func (r *release) archive(path, folder, binary, system string) (err error) {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	packed := gzip.NewWriter(file)
	files := tar.NewWriter(packed)
	if err := r.add(files, filepath.Join(folder, "outbox-relay"), binary, 0o755); err != nil {
		return err
	}
	for _, name := range r.bundled {
		if err := r.add(files, filepath.Join(folder, name), filepath.Join(r.source, name), 0o644); err != nil {
			return err
		}
	}
	if system == "linux" {
		// Install scripts written for earlier archives expect the unit next to the binary.
		if err := r.add(files, filepath.Join(folder, filepath.Base(systemdUnit)), filepath.Join(r.source, systemdUnit), 0o644); err != nil {
			return err
		}
	}
	return errors.Join(files.Close(), packed.Close())
}

// listBundledFiles returns the sorted paths of the docs and of the files that they refer to. It asks
// git, so that untracked files, such as node_modules or local credentials, stay out of a release.
func (r *release) listBundledFiles(ctx context.Context) ([]string, error) {
	out, err := r.git(ctx, "ls-files", "-z", "--", "LICENSE", "README.md", "CHANGELOG.md", "CONTRIBUTING.md", "deploy", "docs", "examples")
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
