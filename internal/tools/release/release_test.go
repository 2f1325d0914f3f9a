package main

import (
	"archive/tar"
	"compress/gzip"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"outbox-relay/internal/base/version"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/cache"
)

// host is the only platform that the tests build for: the others differ in what
// the compiler is told, and cost as much again.
const host = runtime.GOOS + "/" + runtime.GOARCH

// untrackedFile is in a bundled folder, but must not be released.
const untrackedFile = "deploy/nats/local.creds"

const pushedImage = "registry.example.com:5000/shop/relay"

// checkout clones the repository into a folder, tags it, and adds untrackedFile.
func checkout(t *testing.T, folder string) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), folder)
	for _, args := range [][]string{
		{"clone", "--quiet", "--no-hardlinks", filepath.Join("..", "..", ".."), dir},
		{"-C", dir, "tag", "--force", version.Tag},
	} {
		if out, err := exec.Command("git", args...).CombinedOutput(); err != nil {
			t.Fatalf("git %s: %v\n%s", args[0], err, out)
		}
	}
	if err := os.WriteFile(filepath.Join(dir, untrackedFile), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}

func released(t *testing.T, source string) (files map[string][]byte) {
	t.Helper()
	r := release{source: source, out: filepath.Join(t.TempDir(), "dist"), toolchain: runtime.Version(), image: pushedImage}
	if err := r.run(t.Context(), []string{host}); err != nil {
		t.Fatal(err)
	}
	entries, err := os.ReadDir(r.out)
	if err != nil {
		t.Fatal(err)
	}
	files = map[string][]byte{}
	for _, entry := range entries {
		if files[entry.Name()], err = os.ReadFile(filepath.Join(r.out, entry.Name())); err != nil {
			t.Fatal(err)
		}
	}
	return files
}

func TestRelease(t *testing.T) {
	testenv.Full(t)
	files := released(t, checkout(t, "a"))
	name := "outbox-relay_" + version.Tag + "_" + strings.ReplaceAll(host, "/", "_")
	requireSums(t, files, name)
	requireMaterials(t, files[name+".cdx.json"])
	requireArchive(t, files[name+".tar.gz"], name)
	requireChart(t, files[chartFile])
	requireInboxPackage(t, files[inboxPackageFile])

	again := released(t, checkout(t, "another/and deeper"))
	if len(files) != 6 || len(again) != 6 {
		t.Errorf("%d and %d files, want 6", len(files), len(again))
	}
	for name, content := range files {
		if !slices.Equal(content, again[name]) {
			t.Errorf("%s is not the same, built elsewhere", name)
		}
	}
}

func requireSums(t *testing.T, files map[string][]byte, name string) {
	t.Helper()
	want := ""
	for _, file := range []string{name + ".tar.gz", name + ".cdx.json", chartFile, inboxPackageFile} {
		want += fmt.Sprintf("%x  %s\n", sha256.Sum256(files[file]), file)
	}
	if got := string(files["SHA256SUMS"]); got != want {
		t.Errorf("SHA256SUMS:\n%swant:\n%s", got, want)
	}
}

// requireMaterials checks that the bill names the version and a library, and none
// that only tests link.
func requireMaterials(t *testing.T, text []byte) {
	t.Helper()
	type component struct{ Name, Version string }
	var bill struct {
		BOMFormat  string
		Metadata   struct{ Component component }
		Components []component
	}
	if err := json.Unmarshal(text, &bill); err != nil {
		t.Fatal(err)
	}
	if bill.BOMFormat != "CycloneDX" || bill.Metadata.Component != (component{"outbox-relay", version.Tag}) {
		t.Errorf("the bill is a %s of %v", bill.BOMFormat, bill.Metadata.Component)
	}
	has := func(name string) bool {
		return slices.ContainsFunc(bill.Components, func(c component) bool { return c.Name == name && c.Version != "" })
	}
	if !has("github.com/jackc/pgx/v5") || !has("std") || has("github.com/nats-io/nats-server/v2") {
		t.Errorf("the components are %v", bill.Components)
	}
}

// requireArchive unpacks the archive and runs what is in it.
func requireArchive(t *testing.T, packed []byte, folder string) {
	t.Helper()
	path, names := unpack(t, packed)
	want := []string{"outbox-relay", "LICENSE", "README.md", "CHANGELOG.md", "SECURITY.md", "deploy/postgres/roles.sql",
		"deploy/prometheus/alerts.yml", "deploy/helm/outbox-relay/Chart.yaml", "examples/go.mod", "inbox/go.mod", "inbox/inbox.sql", "inbox/package.json"}
	if runtime.GOOS == "linux" {
		want = append(want, "outbox-relay.service")
	}
	for _, name := range want {
		if !slices.Contains(names, folder+"/"+name) {
			t.Errorf("the archive lacks %s", name)
		}
	}
	if slices.Contains(names, folder+"/"+untrackedFile) {
		t.Errorf("the archive has the untracked file %s", untrackedFile)
	}
	for _, name := range names {
		// CONTRIBUTING.md is about a clone, so it may link to source files.
		if filepath.Ext(name) == ".md" && filepath.Base(name) != "CONTRIBUTING.md" {
			requireLinkTargets(t, path, name)
		}
	}
	out, err := exec.Command(filepath.Join(path, folder, "outbox-relay"), "version").Output()
	lines := strings.Split(string(out), "\n")
	commit, _ := exec.Command("git", "rev-parse", "HEAD").Output()
	if err != nil || lines[0] != "outbox-relay "+version.Tag || lines[1] != "commit "+strings.TrimSpace(string(commit)) {
		t.Errorf("the released binary says %q: %v", out, err)
	}
}

// requireChart checks that Helm renders the packaged chart as it renders the chart's folder with the release's image.
func requireChart(t *testing.T, packed []byte) {
	t.Helper()
	path := filepath.Join(t.TempDir(), chartFile)
	if err := os.WriteFile(path, packed, 0o600); err != nil {
		t.Fatal(err)
	}
	installed, err := cache.CondaPackages(t.Context(), t.Logf, "kubernetes-helm=4.2.0")
	if err != nil {
		t.Fatal(err)
	}
	helm := filepath.Join(installed, "bin", "helm")
	render := func(chart, values string) string {
		out, err := exec.Command(helm, "template", "shop", chart, "--set", "prometheusRule.enabled=true,config.NATS_URL=nats://nats"+values).Output()
		if err != nil {
			t.Fatalf("helm template %s: %v", chart, err)
		}
		return string(out)
	}
	want := render("../../../deploy/helm/outbox-relay", ",image.repository="+pushedImage)
	if got := render(path, ""); got != want || !strings.Contains(got, pushedImage+":"+version.Number) {
		t.Errorf("the packaged chart gives:\n%s", got)
	}
}

// requireInboxPackage checks that the npm package has the files that `npm pack` chooses.
func requireInboxPackage(t *testing.T, packed []byte) {
	t.Helper()
	dir := t.TempDir()
	if out, err := exec.Command(testenv.Program(t, "npm"), "pack", "--pack-destination", dir, "../../../inbox").CombinedOutput(); err != nil {
		t.Fatalf("npm pack: %v\n%s", err, out)
	}
	packedByNPM, err := os.ReadFile(filepath.Join(dir, inboxPackageFile))
	if err != nil {
		t.Fatal(err)
	}
	_, got := unpack(t, packed)
	_, want := unpack(t, packedByNPM)
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		t.Errorf("the npm package has %q, want %q", got, want)
	}
}

// relativeLink captures the path of a Markdown link that has no scheme.
var relativeLink = regexp.MustCompile(`\]\(([^):#\s]+)[#)]`)

// requireLinkTargets checks that the archive unpacked in root has every file that page links to.
func requireLinkTargets(t *testing.T, root, page string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, page))
	if err != nil {
		t.Fatal(err)
	}
	for _, link := range relativeLink.FindAllStringSubmatch(string(text), -1) {
		if _, err := os.Stat(filepath.Join(root, filepath.Dir(page), link[1])); err != nil {
			t.Errorf("%s links to %s, which the archive lacks", page, link[1])
		}
	}
}

func unpack(t *testing.T, packed []byte) (root string, names []string) {
	t.Helper()
	root = t.TempDir()
	stream, err := gzip.NewReader(strings.NewReader(string(packed)))
	if err != nil {
		t.Fatal(err)
	}
	for files := tar.NewReader(stream); ; {
		header, err := files.Next()
		if errors.Is(err, io.EOF) {
			return root, names
		}
		if err != nil {
			t.Fatal(err)
		}
		names = append(names, header.Name)
		content, err := io.ReadAll(files)
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(root, header.Name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, content, header.FileInfo().Mode())); err != nil {
			t.Fatal(err)
		}
	}
}
