package problem

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// watchedBoard is a board in virtual time, with its log.
type watchedBoard struct {
	*testing.T
	*Board
	logged *strings.Builder
}

func watchBoard(t *testing.T, story func(watchedBoard)) {
	synctest.Test(t, func(t *testing.T) {
		logged := &strings.Builder{}
		story(watchedBoard{t, NewBoard(slog.New(slog.NewTextHandler(logged, nil))), logged})
	})
}

// require checks the descriptions on the board, and how often a text was logged.
func (b watchedBoard) require(want, text string, lines int) {
	b.Helper()
	synctest.Wait()
	var got []string
	for _, p := range b.List() {
		got = append(got, p.What)
	}
	if strings.Join(got, "; ") != want || strings.Count(b.logged.String(), text) != lines {
		b.Errorf("the board has %q, want %q and %d lines with %q:\n%s", got, want, lines, text, b.logged)
	}
}

func TestAKindEndsWithItsLastProblem(t *testing.T) {
	watchBoard(t, func(b watchedBoard) {
		b.Raise(HousekeepingPaused, "a", "chore", "a", "error", "denied")
		b.Raise(HousekeepingPaused, "b")
		b.Raise(SessionFailed, "", "error", "refused")
		b.require("refused; housekeeping paused (chore a): denied; housekeeping paused", "remedy=", 3)
		b.Withdraw(SessionFailed)
		b.Clear(HousekeepingPaused, "a")
		b.require("housekeeping paused", "resumed", 0)
		b.ClearOthers(HousekeepingPaused)
		b.require("", "resumed", 1)
	})
}

func TestAProblemLapsesUnlessASurveyFindsIt(t *testing.T) {
	watchBoard(t, func(b watchedBoard) {
		b.Raise(MarksRefused, "")
		time.Sleep(61 * time.Second)
		b.require("", MarksRefused.Ended, 1)

		b.Raise(MarksRefused, "")
		b.Replace(MarksRefused, []Problem{{Kind: MarksRefused, What: "2 rows"}})
		b.Raise(MarksRefused, "")
		time.Sleep(time.Hour)
		b.require("2 rows", MarksRefused.Ended, 1)
		b.Replace(MarksRefused, nil)
		time.Sleep(61 * time.Second)
		b.require("", MarksRefused.Ended, 2)
	})
}

func TestASurveyLogsAProblemOnce(t *testing.T) {
	watchBoard(t, func(b watchedBoard) {
		for range 3 {
			b.Replace(ConsumerStuck, []Problem{{Kind: ConsumerStuck, What: "email"}})
			time.Sleep(time.Hour)
		}
		b.require("email", ConsumerStuck.Message, 1)
	})
}

func TestKindsAreComplete(t *testing.T) {
	for _, k := range Kinds {
		if Named(k.Name) != k || k.Message == "" || k.Remedy == "" || k.Effect == "" || k.Reason != "" && k.Effect != BlocksAll {
			t.Errorf("%+v", k)
		}
	}
}
