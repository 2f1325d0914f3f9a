package repo

import (
	"fmt"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// pure packages decide, and do nothing else: no I/O, no lock, no goroutine, no clock.
var pure = []string{
	"decoder", "sink/window", "sink/keyed", "sink/route", "checkpoint/record", "checkpoint/tracker",
	"internal/event", "internal/event/binding", "internal/event/header", "internal/event/rowversion",
	"internal/recovery", "internal/recovery/adoption", "internal/recovery/restore", "internal/base/seqset",
}

// core has the packages of an event's way, apart from the relay's parts.
var core = []string{
	"replication", "replication/pace", "decoder", "sink", "sink/message", "sink/window", "checkpoint", "checkpoint/record",
	"checkpoint/tracker", "migrations", "internal/event", "internal/outbox", "internal/recovery",
}

// partsMayImport says which other parts of the relay each part may import. The pipeline, the recorder and the
// housekeeping don't know each other: package relay connects them by the interfaces that they own.
var partsMayImport = map[string][]string{
	"errclass":     {},
	"decoding":     {},
	"lateness":     {},
	"telemetry":    {"errclass"},
	"endpoints":    {"errclass", "telemetry"},
	"startup":      {"errclass", "telemetry", "endpoints", "decoding", "audit", "rowread"},
	"rowread":      {},
	"audit":        {"telemetry"},
	"pipeline":     {"errclass", "telemetry", "decoding", "lateness", "rowread"},
	"recording":    {"errclass", "telemetry", "endpoints", "rowread"},
	"housekeeping": {"errclass", "telemetry", "endpoints"},
}

// relayParts returns the folders of the relay's parts.
func relayParts(t *testing.T) []string {
	t.Helper()
	return slices.DeleteFunc(listPackages(t, "./internal/relay/..."), func(folder string) bool { return folder == "internal/relay" })
}

func TestPartsImportOneWay(t *testing.T) {
	for _, folder := range relayParts(t) {
		allowed, listed := partsMayImport[filepath.Base(folder)]
		if !listed {
			t.Errorf("%s is not in partsMayImport", folder)
		}
		for _, path := range importsOf(t, folder) {
			if part, isPart := strings.CutPrefix(path, "outbox-relay/internal/relay/"); isPart && !slices.Contains(allowed, part) {
				t.Errorf("%s imports %s", folder, part)
			}
		}
	}
}

// What decides stays pure, by what it can reach.
func TestPurePackages(t *testing.T) {
	helpers := []string{"outbox-relay/internal/base/backoff", "outbox-relay/internal/base/quote", "outbox-relay/internal/fault", "outbox-relay/internal/postgres/charset", "outbox-relay/internal/postgres/pgtime"}
	library := []string{"bytes", "cmp", "crypto/hmac", "crypto/sha256", "encoding/binary", "encoding/hex", "encoding/json", "errors", "fmt", "hash", "iter", "maps", "math", "math/bits", "regexp",
		"hash/crc32", "hash/fnv", "slices", "sort", "strconv", "strings", "time", "unicode", "unicode/utf8", "github.com/jackc/pglogrepl"}
	for _, folder := range pure {
		for _, path := range importsOf(t, folder) {
			ours, isOurs := strings.CutPrefix(path, "outbox-relay/")
			if !slices.Contains(library, path) && !slices.Contains(helpers, path) && !(isOurs && slices.Contains(pure, ours)) {
				t.Errorf("%s is to be pure, and imports %s", folder, path)
			}
		}
		each(t, folder, func(at string, n ast.Node) {
			switch n := n.(type) {
			case *ast.GoStmt, *ast.SendStmt, *ast.ChanType:
				t.Errorf("%s: a goroutine or a channel in a pure package", at)
			case *ast.SelectorExpr:
				if x, ok := n.X.(*ast.Ident); ok && x.Name == "time" && slices.Contains([]string{"Now", "Since", "Until", "Sleep", "After", "NewTimer", "NewTicker"}, n.Sel.Name) {
					t.Errorf("%s: a clock in a pure package", at)
				}
			}
		})
	}
}

// No type of the core reaches into another by embedding it.
func TestCoreEmbedsNothing(t *testing.T) {
	for _, folder := range slices.Concat(core, relayParts(t), []string{"internal/relay"}) {
		each(t, folder, func(at string, n ast.Node) {
			s, ok := n.(*ast.StructType)
			if !ok {
				return
			}
			for _, f := range s.Fields.List {
				if len(f.Names) == 0 && ours(f.Type) {
					t.Errorf("%s: the struct embeds a type of ours", at)
				}
			}
		})
	}
}

// ours reports whether a type is of the same package, or of another one of the core.
func ours(e ast.Expr) bool {
	switch e := e.(type) {
	case *ast.StarExpr:
		return ours(e.X)
	case *ast.Ident:
		return e.Name != "error"
	case *ast.SelectorExpr:
		return slices.ContainsFunc(core, func(folder string) bool { return filepath.Base(folder) == fmt.Sprint(e.X) })
	}
	return false
}

func importsOf(t *testing.T, folder string) []string {
	t.Helper()
	p, err := build.ImportDir(folder, 0)
	if err != nil {
		t.Fatal(err)
	}
	return p.Imports
}

// each visits the nodes of a package's files that are no tests, each with its position.
func each(t *testing.T, folder string, visit func(at string, n ast.Node)) {
	t.Helper()
	source, err := build.ImportDir(folder, 0)
	if err != nil {
		t.Fatal(err)
	}
	files := token.NewFileSet()
	for _, name := range source.GoFiles {
		file, err := parser.ParseFile(files, filepath.Join(folder, name), nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, func(n ast.Node) bool {
			if n != nil {
				from := files.Position(n.Pos())
				visit(from.Filename+":"+strconv.Itoa(from.Line), n)
			}
			return true
		})
	}
}
