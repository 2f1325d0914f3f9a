// Command counts plays histories and prints which statements of the relay's core are reached less than 1,000 times in a
// million of them, and how often that was: what is reached twice in 50,000 counts as 40. Those that no history can reach are
// explained in unreached.go. SIMULATE says how many histories are played (50,000), SIMULATE_SEED repeats a run.
package main

import (
	"bufio"
	"cmp"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// core is what the histories are to reach.
const core = "outbox-relay/sink/window,outbox-relay/checkpoint/tracker,outbox-relay/internal/recovery"

// enough is how often a statement is to be reached in a million histories.
const enough = 1000

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run() error {
	dir, err := os.MkdirTemp("", "counts")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	profile, histories := filepath.Join(dir, "profile"), cmp.Or(os.Getenv("SIMULATE"), "50000")
	played, err := strconv.Atoi(histories)
	if err != nil {
		return err
	}
	test := exec.Command("go", "test", "-tags=full", "-count=1", "-timeout=0", "-v", "-run=^TestHistories$", "-covermode=count", "-coverpkg="+core, "-coverprofile="+profile, "./internal/test/simulation")
	test.Env = append(os.Environ(), "SIMULATE="+histories)
	test.Stdout, test.Stderr = os.Stdout, os.Stderr
	if err := test.Run(); err != nil {
		return err
	}
	counts, err := read(profile)
	if err != nil {
		return err
	}
	return report(counts, played)
}

// read returns how often each block was reached, by its place: file:line.column,line.column.
func read(profile string) (map[string]int, error) {
	file, err := os.Open(profile)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	counts := map[string]int{}
	for lines := bufio.NewScanner(file); lines.Scan(); {
		fields := strings.Fields(lines.Text()) // place, statements, count
		if len(fields) == 3 {
			n, err := strconv.Atoi(fields[2])
			if err != nil {
				return nil, err
			}
			counts[fields[0]] += n
		}
	}
	return counts, nil
}

// report prints the blocks that are reached too rarely, and why.
func report(counts map[string]int, played int) error {
	rare, unexplained := 0, 0
	for _, place := range slices.Sorted(maps.Keys(counts)) {
		inMillion := counts[place] * 1_000_000 / played
		if inMillion >= enough {
			continue
		}
		rare++
		statement, err := first(place)
		if err != nil {
			return err
		}
		file, _, _ := strings.Cut(place, ":")
		why := reason(file, statement)
		if why == "" {
			unexplained++
			why = "nobody knows why: let a mix steer to it"
		}
		fmt.Printf("%8d %s: %s\n         %s\n", inMillion, place, statement, why)
	}
	fmt.Printf("%d of %d blocks are reached less than %d times in a million histories, %d of them without a reason\n", rare, len(counts), enough, unexplained)
	return nil
}

// first returns the first statement of a block.
func first(place string) (string, error) {
	path, span, _ := strings.Cut(strings.TrimPrefix(place, "outbox-relay/"), ":")
	text, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	begin, end, _ := strings.Cut(span, ",")
	line, column, _ := strings.Cut(begin, ".")
	from, _ := strconv.Atoi(line)
	skip, _ := strconv.Atoi(column)
	last, _, _ := strings.Cut(end, ".")
	to, _ := strconv.Atoi(last)
	lines := strings.Split(string(text), "\n")[from-1 : to]
	lines[0] = lines[0][min(skip-1, len(lines[0])):]
	for _, line := range lines {
		if line = strings.Trim(line, " \t{}"); line != "" {
			return line, nil
		}
	}
	return "", nil
}
