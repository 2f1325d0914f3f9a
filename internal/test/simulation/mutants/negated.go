package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// negatedConditions returns a mutant for each condition of the core: those of "if", and the cases of a switch without a
// value. A negated condition of a loop hangs, and proves nothing.
func negatedConditions() (all []mutant, err error) {
	for _, folder := range []string{"sink/window", "checkpoint/tracker", "internal/recovery"} {
		files, err := filepath.Glob(folder + "/*.go")
		if err != nil {
			return nil, err
		}
		for _, file := range files {
			if strings.HasSuffix(file, "_test.go") {
				continue
			}
			mutants, err := negatedIn(file)
			if err != nil {
				return nil, err
			}
			all = append(all, mutants...)
		}
	}
	return all, nil
}

func negatedIn(file string) (all []mutant, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	files := token.NewFileSet()
	tree, err := parser.ParseFile(files, file, text, 0)
	if err != nil {
		return nil, err
	}
	negate := func(e ast.Expr) {
		from, to := files.Position(e.Pos()), files.Position(e.End())
		condition := string(text[from.Offset:to.Offset])
		all = append(all, mutant{name: fmt.Sprintf("%s:%d `!(%s)`", file, from.Line, strings.Join(strings.Fields(strings.ReplaceAll(condition, "|", "¦")), " ")), file: file,
			text: slices.Concat(text[:from.Offset], []byte("!("+condition+")"), text[to.Offset:])})
	}
	ast.Inspect(tree, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.IfStmt:
			negate(n.Cond)
		case *ast.SwitchStmt:
			if n.Tag == nil {
				for _, clause := range n.Body.List {
					for _, e := range clause.(*ast.CaseClause).List {
						negate(e)
					}
				}
			}
		}
		return true
	})
	return all, nil
}
