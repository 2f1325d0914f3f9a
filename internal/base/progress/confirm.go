package progress

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
)

// ErrNoTerminal says that nobody can answer a question: input is no terminal, or has ended.
var ErrNoTerminal = errors.New("stdin is not a terminal")

// Confirm asks a question on a terminal, and returns nil only for yes. Without a terminal it doesn't read, so that a
// script never waits for an answer.
func Confirm(ctx context.Context, in io.Reader, out io.Writer, question string) error {
	if !IsTerminal(in) {
		return ErrNoTerminal
	}
	_, _ = fmt.Fprintf(out, "%s [y/N] ", question)
	answered := make(chan string, 1)
	go func() { // reading can't be interrupted: if ctx ends first, this ends with the program
		line, _ := bufio.NewReader(in).ReadString('\n') // an error is the end of the input
		answered <- line
	}()
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case answer := <-answered:
		switch strings.ToLower(strings.TrimSpace(answer)) {
		case "y", "yes":
			return nil
		}
		if answer == "" {
			return ErrNoTerminal
		}
		return errors.New("nothing was done")
	}
}
