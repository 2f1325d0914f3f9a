// Command release builds the files of a release: an archive and a bill of materials for each platform, the Helm chart, their
// checksums, and the release's notes. The same commit gives the same bytes, wherever the checkout is and whichever Go the machine has.
package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"time"

	"outbox-relay/internal/test/testenv/machine"
)

const sbomTool = "github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod@v1.10.0"

func main() {
	r := release{repositoryURL: findRepositoryURL()}
	flag.StringVar(&r.source, "source", ".", "the checkout")
	flag.StringVar(&r.out, "out", "dist", "the folder to make")
	flag.StringVar(&r.requiredTag, "tag", "", "fail unless the checkout is exactly this tag")
	flag.StringVar(&r.image, "image", "", "the image, without a tag, that the packaged chart names")
	targets := flag.String("targets", "linux/amd64,linux/arm64,darwin/amd64,darwin/arm64", "platforms")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	var err error
	r.toolchain, err = readToolchain(r.source)
	if err == nil {
		err = r.run(ctx, strings.Split(*targets, ","))
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "release: %s\n", err)
		os.Exit(1)
	}
}

type release struct {
	source, out string
	toolchain   string    // such as go1.26.12
	requiredTag string    // if empty, a checkout without a tag can be built, too
	version     string    // see chooseVersion
	commit      string    // with its changes, if there are any
	time        time.Time // of all files: SOURCE_DATE_EPOCH, or that of the commit
	bundled     []string  // files that every archive has besides the binary, relative to source
	sums        strings.Builder

	// image replaces image.repository in the packaged chart, unless it is empty.
	image string
	// repositoryURL is the repository's page on GitHub, or empty if that is unknown.
	repositoryURL string
}

func (r *release) run(ctx context.Context, targets []string) (err error) {
	if r.out, err = filepath.Abs(r.out); err != nil {
		return err
	}
	if r.image != "" && !imageName.MatchString(r.image) {
		return fmt.Errorf("CHART_IMAGE is %q: write the image's name in lower case and without a tag, such as registry.example.com/outbox-relay", r.image)
	}
	if err := r.identify(ctx); err != nil {
		return err
	}
	if r.bundled, err = r.listBundledFiles(ctx); err != nil {
		return err
	}
	if err := os.RemoveAll(r.out); err != nil {
		return err
	}
	if err := os.MkdirAll(r.out, 0o755); err != nil {
		return err
	}
	if err := r.writeNotes(); err != nil {
		return err
	}
	for _, target := range targets {
		if err := r.build(ctx, target); err != nil {
			return fmt.Errorf("platform %q: %w", target, err)
		}
	}
	if err := r.publish(chartFile, r.packageChart); err != nil {
		return err
	}
	if err := r.publish(inboxPackageFile, r.packageInbox); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(r.out, "SHA256SUMS"), []byte(r.sums.String()), 0o644)
}

func (r *release) git(ctx context.Context, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, "git", args...)
	cmd.Dir, cmd.Stderr = r.source, os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("git %s: %w", args[0], err)
	}
	return strings.TrimSpace(string(out)), nil
}

// build makes the archive and the bill of materials of a platform.
func (r *release) build(ctx context.Context, target string) error {
	system, arch, ok := strings.Cut(target, "/")
	if !ok {
		return errors.New("it has no slash: write PLATFORMS=linux/amd64, or several with commas")
	}
	name := strings.Join([]string{"outbox-relay", r.version, system, arch}, "_")
	work, err := os.MkdirTemp("", "outbox-relay-release-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	binary := filepath.Join(work, "outbox-relay")
	if err := r.compile(ctx, binary, system, arch); err != nil {
		return err
	}
	if err := r.publish(name+".tar.gz", func(path string) error { return r.archive(path, name, binary, system) }); err != nil {
		return err
	}
	return r.publish(name+".cdx.json", func(path string) error { return r.materials(ctx, binary, path) })
}

// compile sets all that changes what the compiler makes. What Go says itself of
// the checkout differs between a clone and a worktree: version and commit are
// given instead.
func (r *release) compile(ctx context.Context, binary, system, arch string) error {
	flags := fmt.Sprintf("-s -w -buildid= -X main.version=%s -X 'main.commit=%s'", r.version, r.commit)
	return r.gotool(ctx, []string{"CGO_ENABLED=0", "GOOS=" + system, "GOARCH=" + arch, "GOAMD64=v1", "GOARM64=v8.0", "GOEXPERIMENT="},
		"build", "-trimpath", "-buildvcs=false", "-ldflags", flags, "-o", binary, ".")
}

// materials lists the modules in the binary.
func (r *release) materials(ctx context.Context, binary, path string) error {
	return r.gotool(ctx, []string{"CGO_ENABLED=0"}, "run", "-trimpath", sbomTool, "bin", "-json", "-std", "-noserial", "-notimestamp",
		"-version", r.version, "-output", path, binary)
}

func (r *release) gotool(ctx context.Context, env []string, args ...string) error {
	_, err := machine.RunGo(ctx, r.source, append(env, "GOFLAGS=", "GOTOOLCHAIN="+r.toolchain), args...)
	return err
}

// publish makes a file of the release, and adds its checksum.
func (r *release) publish(name string, write func(path string) error) error {
	path := filepath.Join(r.out, name)
	if err := write(path); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	fmt.Fprintf(&r.sums, "%x  %s\n", sha256.Sum256(content), name)
	return nil
}
