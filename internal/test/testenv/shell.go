package testenv

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Shell runs commands as a page or the doctor prints them, in a folder of their own and with `nats` and `jq`.
// The server at url is that of `nats`.
func Shell(tb testing.TB, url, commands string) {
	tb.Helper()
	Program(tb, "jq")
	sh := exec.CommandContext(tb.Context(), "sh", "-e", "-c", commands)
	sh.Dir = tb.TempDir()
	sh.Env = append(os.Environ(), "NATS_URL="+url, fmt.Sprintf("PATH=%s:%s", NATSCommand(tb), os.Getenv("PATH")))
	if out, err := sh.CombinedOutput(); err != nil {
		tb.Fatalf("%s: %v\n%s", commands, err, out)
	}
}

// Commands returns the blocks of commands below that heading of a page in docs.
func Commands(tb testing.TB, page, heading string) (blocks []string) {
	tb.Helper()
	root, err := moduleRoot()
	if err != nil {
		tb.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(root, "docs", page))
	if err != nil {
		tb.Fatal(err)
	}
	_, section, _ := strings.Cut(string(text), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, block := range regexp.MustCompile("(?ms)^```sh\n(.*?)^```$").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, block[1])
	}
	if len(blocks) == 0 {
		tb.Fatalf("docs/%s has no commands below %q", page, heading)
	}
	return blocks
}
