// Command mutants proves that the simulation would find faults: it puts them into the relay's core, one at a time, and plays
// histories until one goes wrong. The source stays as it is: the compiler gets the changed file as an overlay.
//
// There are two kinds: each condition of the core negated, and the faults of named.go. It prints a table of them, and what
// survives. SIMULATE_SEED repeats a run; -most says how many histories a mutant may survive, and -only which mutants are
// tried: those whose name matches.
//
// With -gate, it checks instead that .ci/run catches the faults of gate_faults.go and gate_fixes.go.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"outbox-relay/internal/test/simulation"
)

// mutant is a fault in one file.
type mutant struct {
	name string
	file string // from the root of the module
	text []byte // the whole file, changed
}

func main() {
	most := flag.Int("most", 100_000, "histories that a mutant may survive")
	only := flag.String("only", "", "regular expression: try only these mutants")
	play := flag.Bool("play", false, "play histories of this program's own core, and print how many it took until one went wrong")
	gate := flag.Bool("gate", false, "check that .ci/run catches faults that lose, repeat or reorder events")
	flag.Parse()
	seed, _ := strconv.ParseUint(os.Getenv("SIMULATE_SEED"), 10, 64)
	if *play {
		histories, verdict := simulation.Until(seed, *most)
		fmt.Printf("%d %s", histories, verdict)
		return
	}
	var err error
	if *gate {
		err = checkGate(regexp.MustCompile(*only))
	} else {
		err = run(*most, regexp.MustCompile(*only))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// run tries all mutants, and prints a line for each.
func run(most int, only *regexp.Regexp) error {
	named, err := namedMutants()
	if err != nil {
		return err
	}
	negated, err := negatedConditions()
	if err != nil {
		return err
	}
	survived := 0
	fmt.Println("| mutant | found after | verdict |\n|---|---|---|")
	for _, m := range append(named, negated...) {
		if !only.MatchString(m.name) {
			continue
		}
		histories, verdict, err := m.try(most)
		if err != nil {
			return fmt.Errorf("%s: %w", m.name, err)
		}
		if verdict == "" {
			verdict = "**survives**"
			survived++
		}
		fmt.Printf("| %s | %d | %s |\n", m.name, histories, verdict)
	}
	fmt.Printf("\n%d survive\n", survived)
	return nil
}

// patience is how long a mutant may take. One that takes longer hangs, which is found, too.
const patience = 5 * time.Minute

// withOverlay lends use the path of a file for the compiler's flag -overlay. The file's folder is temporary.
func (m mutant) withOverlay(use func(overlay string) error) error {
	dir, err := os.MkdirTemp("", "mutant")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	original, err := filepath.Abs(m.file)
	if err != nil {
		return err
	}
	changed := filepath.Join(dir, "changed.go")
	overlay := filepath.Join(dir, "overlay.json")
	replace, err := json.Marshal(map[string]map[string]string{"Replace": {original: changed}})
	if err != nil {
		return err
	}
	if err := errors.Join(os.WriteFile(changed, m.text, 0o600), os.WriteFile(overlay, replace, 0o600)); err != nil {
		return err
	}
	return use(overlay)
}

// try lets the mutant play histories until one goes wrong.
func (m mutant) try(most int) (histories int, verdict string, err error) {
	err = m.withOverlay(func(overlay string) (err error) {
		histories, verdict, err = playWithOverlay(overlay, most)
		return err
	})
	return histories, verdict, err
}

// playWithOverlay builds this program with the overlay, and lets it play.
func playWithOverlay(overlay string, most int) (histories int, verdict string, err error) {
	program := filepath.Join(filepath.Dir(overlay), "mutant")
	if out, err := exec.Command("go", "build", "-ldflags=-s -w", "-overlay", overlay, "-o", program, "./internal/test/simulation/mutants").CombinedOutput(); err != nil {
		return 0, "", fmt.Errorf("build: %w\n%s", err, out)
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	out, err := exec.CommandContext(ctx, program, "-play", "-most", strconv.Itoa(most)).Output()
	switch {
	case ctx.Err() != nil:
		return 0, "hangs", nil
	case err != nil:
		return 0, "crashes", nil
	}
	count, verdict, _ := strings.Cut(string(out), " ")
	histories, err = strconv.Atoi(count)
	verdict, _, _ = strings.Cut(verdict, ":")
	return histories, verdict, err
}
