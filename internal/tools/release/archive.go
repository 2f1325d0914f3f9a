package main

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"outbox-relay/internal/base/version"
)

const (
	systemdUnit = "deploy/systemd/outbox-relay.service"
	// chartFile is the name that `helm package` would choose.
	chartFile = "outbox-relay-" + version.Number + ".tgz"
	// inboxPackageFile is the name that `npm pack` would choose.
	inboxPackageFile = "outbox-relay-inbox-" + version.Number + ".tgz"
)

// member is a file of an archive.
type member struct {
	// name is its path in the archive, and source its path on this machine.
	name, source string
	mode         int64
	// edit changes the file's content for the archive. It may be nil.
	edit func([]byte) []byte
}

var (
	// imageName matches the name of an image that has no tag. Only its registry may have a port.
	imageName = regexp.MustCompile(`^([a-z0-9.-]+:\d+/)?[a-z0-9][a-z0-9._/-]*$`)
	// npmFiles matches the files of the inbox's npm package, as its package.json names them.
	npmFiles = regexp.MustCompile(`^(js/.*|inbox\.sql|add_source\.sql|package\.json|LICENSE)$`)
	// imageValue matches the line of image.repository in the chart's values.
	imageValue = regexp.MustCompile(`(?m)^  repository: .*$`)
)

// newMember returns the member for a file of the checkout.
func (r *release) newMember(name, pathInCheckout string) member {
	return member{name: name, source: filepath.Join(r.source, pathInCheckout), mode: 0o644}
}

// archive packs the binary and the bundled files into one folder.
func (r *release) archive(path, folder, binary, system string) error {
	members := []member{{name: filepath.Join(folder, "outbox-relay"), source: binary, mode: 0o755}}
	for _, name := range r.bundled {
		members = append(members, r.newMember(filepath.Join(folder, name), name))
	}
	if system == "linux" {
		// Install scripts written for earlier archives expect the unit next to the binary.
		members = append(members, r.newMember(filepath.Join(folder, filepath.Base(systemdUnit)), systemdUnit))
	}
	return r.writeTarball(path, members)
}

// packageChart packs the chart's folder. A packaged chart is only a tar.gz of it, so a release doesn't need Helm.
func (r *release) packageChart(path string) error {
	var members []member
	for _, name := range r.bundled {
		if inChart, found := strings.CutPrefix(name, "deploy/helm/outbox-relay/"); found {
			m := r.newMember(filepath.Join("outbox-relay", inChart), name)
			if inChart == "values.yaml" && r.image != "" {
				m.edit = r.replaceImage
			}
			members = append(members, m)
		}
	}
	return r.writeTarball(path, members)
}

// packageInbox packs the files that `npm pack` would, so a release doesn't need npm.
func (r *release) packageInbox(path string) error {
	var members []member
	for _, name := range r.bundled {
		if inPackage, found := strings.CutPrefix(name, "inbox/"); found && npmFiles.MatchString(inPackage) {
			members = append(members, r.newMember(filepath.Join("package", inPackage), name))
		}
	}
	return r.writeTarball(path, members)
}

func (r *release) replaceImage(values []byte) []byte {
	return imageValue.ReplaceAllLiteral(values, []byte("  repository: "+r.image))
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
		if err := r.add(files, m); err != nil {
			return err
		}
	}
	return errors.Join(files.Close(), packed.Close())
}

// listBundledFiles returns the sorted paths of the docs and of the files that they refer to. It asks
// git, so that untracked files, such as node_modules or local credentials, stay out of a release.
func (r *release) listBundledFiles(ctx context.Context) ([]string, error) {
	out, err := r.git(ctx, "ls-files", "-z", "--", "LICENSE", "README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "deploy", "docs", "examples", "inbox")
	if err != nil {
		return nil, err
	}
	return strings.Split(strings.TrimSuffix(out, "\x00"), "\x00"), nil
}

func (r *release) add(files *tar.Writer, m member) error {
	content, err := os.ReadFile(m.source)
	if err != nil {
		return err
	}
	if m.edit != nil {
		content = m.edit(content)
	}
	header := &tar.Header{Typeflag: tar.TypeReg, Name: m.name, Mode: m.mode, Size: int64(len(content)), ModTime: r.time, Format: tar.FormatUSTAR}
	if err := files.WriteHeader(header); err != nil {
		return err
	}
	_, err = files.Write(content)
	return err
}
