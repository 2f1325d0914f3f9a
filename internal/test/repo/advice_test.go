package repo

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// listAdviceUnits returns the parts of a file that must each be complete: functions, and single variables or constants.
func listAdviceUnits(file *ast.File) (units []ast.Node) {
	for _, declaration := range file.Decls {
		group, isGroup := declaration.(*ast.GenDecl)
		if !isGroup {
			units = append(units, declaration)
			continue
		}
		for _, spec := range group.Specs {
			units = append(units, spec)
		}
	}
	return units
}

// collectAdvice returns the string literals below a node. A call that formats a command for NATS counts as the words "nats stream".
func collectAdvice(unit ast.Node) string {
	var texts []string
	ast.Inspect(unit, func(node ast.Node) bool {
		switch n := node.(type) {
		case *ast.BasicLit:
			if text, err := strconv.Unquote(n.Value); err == nil {
				texts = append(texts, text)
			}
		case *ast.SelectorExpr:
			if n.Sel.Name == "StreamCommand" || n.Sel.Name == "OwnCommand" {
				texts = append(texts, "nats stream edit")
			}
		case *ast.KeyValueExpr:
			if key, isName := n.Key.(*ast.Ident); isName && key.Name == "Example" { // of a command's help
				return false
			}
		}
		return true
	})
	return strings.Join(texts, "\n")
}

// The tests with servers see the remedies that they provoke. This one sees all, but only as pieces of text.
func TestAdviceInTheSourceNamesWhoRunsIt(t *testing.T) {
	// Only the owner sees the advice of migrations, and dev runs with a developer's own role.
	isExempt := regexp.MustCompile(`^(migrations|internal/cli/dev|internal/test|internal/tools|demo|site)\b`).MatchString
	for _, folder := range listPackages(t, "./...") {
		if isExempt(folder) {
			continue
		}
		paths, _ := filepath.Glob(filepath.Join(folder, "*.go"))
		for _, path := range paths {
			if strings.HasSuffix(path, "_test.go") {
				continue
			}
			positions := token.NewFileSet()
			file, err := parser.ParseFile(positions, path, nil, 0)
			if err != nil {
				t.Fatal(err)
			}
			for _, unit := range listAdviceUnits(file) {
				missing := testenv.FindUnnamedRole(collectAdvice(unit))
				if missing != "" && !slices.Contains(bareCommands, nameOfUnit(unit)) {
					t.Errorf("%s: %s", positions.Position(unit.Pos()), missing)
				}
			}
		}
	}
}

// bareCommands are the functions and constants that only have a command or statement. The code that prints it says who runs it.
var bareCommands = []string{"Command", "CreateIndex", "PublishByHand", "addColumns", "adoptedTableGrants", "adviseFreeingAs", "builtInTableGrants",
	"deleteVersionsSQL", "dumpRolesQuery", "edited", "findMissingGrants", "formatSetval", "isGranted", "judgeParked", "migrateFault", "readStream",
	"statement", "summarizeGrants"}

func nameOfUnit(unit ast.Node) string {
	switch u := unit.(type) {
	case *ast.FuncDecl:
		return u.Name.Name
	case *ast.ValueSpec:
		return u.Names[0].Name
	}
	return ""
}
