package core

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"
)

var rewrite = flag.Bool("rewrite", false, "write the actions into the stories")

// See ../../testdata/README.md.
func TestStories(t *testing.T) {
	files, err := filepath.Glob("../../testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no stories: %v", err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) { runStories(t, file) })
	}
}

func runStories(t *testing.T, file string) {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	s := &story{T: t}
	lines := strings.Split(string(text), "\n")
	for i, line := range lines {
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		command, want, _ := strings.Cut(line, " -> ")
		got := strings.Join(s.run(strings.Fields(command)), "; ")
		if got != want && !*rewrite {
			t.Fatalf("line %d: %s\n got: %s\nwant: %s", i+1, command, got, want)
		}
		lines[i] = strings.TrimSuffix(command+" -> "+got, " -> ")
	}
	if *rewrite {
		if err := os.WriteFile(file, []byte(strings.Join(lines, "\n")), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

type story struct {
	*testing.T
	core        *Process
	now, wakeAt time.Duration
	// These are the last answers, for the command idle.
	view    View
	verdict Verdict
}

// arguments has the words of a command. One without "=" has the value "yes".
type arguments map[string]string

func (a arguments) number(name string) int {
	number, _ := strconv.Atoi(a[name])
	return number
}

func (a arguments) duration(name string) time.Duration {
	return time.Duration(a.number(name)) * time.Millisecond
}

func (a arguments) state() State {
	return State{Newest: uint64(a.number("newest")), Deliveries: uint64(a.number("deliveries")), Floor: uint64(a.number("floor")),
		DeliveryFloor: uint64(a.number("delivery-floor")), Unacknowledged: a.number("unacked")}
}

func (a arguments) view() View {
	return View{State: a.state(), Link: a["link"], Subjects: strings.Split(cmp.Or(a["subjects"], "a.*"), ","),
		Unwanted:   strings.FieldsFunc(a["unwanted"], func(r rune) bool { return r == ',' }),
		NewestMark: a["mark"], Window: cmp.Or(a.number("window"), 1000),
		HasRetries: a["retries"] != "", MaxPull: cmp.Or(a.number("max-pull"), 32), MaxExpiry: a.duration("max-expiry")}
}

func (s *story) run(words []string) []string {
	args := arguments{}
	for _, word := range words[1:] {
		name, value, _ := strings.Cut(word, "=")
		args[name] = cmp.Or(value, "yes")
	}
	switch words[0] {
	case "process":
		*s = story{T: s.T, core: New(Config{Batch: cmp.Or(args.number("batch"), 1), Timeout: 4 * time.Second,
			Concurrency: cmp.Or(args.number("concurrency"), 1), TimeLimit: args.duration("limit")})}
	case "start":
		s.run(append([]string{"process"}, words[1:]...))
		s.run([]string{"checked"})
		fallthrough
	case "turn":
		s.run([]string{"leased", "yes"})
		return s.run(append([]string{"checked"}, words[1:]...))
	case "after":
		return s.passTime(s.parseMillis(words[1]))
	case "idle":
		return s.idle(s.parseMillis(words[1]))
	default:
		s.report(words, args)
	}
	output := describeAll(s.decide())
	if s.core.IsDone() {
		output = append(output, "done")
	}
	return output
}

func (s *story) report(words []string, args arguments) {
	switch words[0] {
	case "checked":
		s.view = args.view()
		s.core.Checked(s.view)
	case "check-failed":
		s.core.CheckFailed(CheckFault(words[1]))
	case "leased":
		s.core.Leased(words[1] == "yes")
	case "lease-failed":
		s.core.LeaseFailed()
	case "receive":
		for _, word := range words[1:] {
			word, lane, _ := strings.Cut(word, "@")
			key, row, _ := strings.Cut(lane, "+")
			numbers, subject, _ := strings.Cut(word, ":")
			sequence, _, _ := strings.Cut(numbers, "/")
			m := Message{Subject: cmp.Or(subject, "a.x"), Key: key, Row: cmp.Or(row, sequence)}
			if _, err := fmt.Sscanf(numbers, "%d/%d", &m.Sequence, &m.Delivery); err != nil {
				s.Fatal(err)
			}
			s.core.Received(m)
		}
	case "expired":
		s.core.PullExpired()
	case "refused":
		s.core.PullRefused()
	case "drained":
		s.core.Drained()
	case "reconnected":
		s.core.Reconnected()
	case "inspected":
		s.core.Inspected(new(args.state()))
	case "inspect-failed":
		s.core.Inspected(nil)
	case "handled":
		s.core.Handled(s.chooseJob(args), Failure(words[1]), args.duration("took"))
	case "saved":
		s.core.Saved(s.chooseJob(args), words[1] == "yes")
	case "offered":
		s.verdict = Verdict(words[1])
		s.core.Offered(s.chooseJob(args), args.number("dropped"), s.verdict)
	case "retried":
		s.core.Retried(words[1] == "yes")
	case "overdue":
		s.core.Overdue(s.chooseJob(args))
	case "stop":
		s.core.Stop()
	default:
		s.Fatalf("unknown command %q", words[0])
	}
}

func (s *story) chooseJob(args arguments) uint64 {
	return cmp.Or(uint64(args.number("job")), s.core.work.jobs[0].id)
}

func (s *story) parseMillis(word string) time.Duration {
	duration, err := time.ParseDuration(word + "ms")
	if err != nil {
		s.Fatal(err)
	}
	return duration
}

func (s *story) decide() (actions []Action) {
	actions, s.wakeAt = s.core.Decide()
	if s.wakeAt <= s.now {
		s.Fatalf("at %s, the core asks for a decision at %s", s.now, s.wakeAt)
	}
	return actions
}

// advance sets the time to the next decision, or to the end if that comes first. It reports whether a decision is due.
func (s *story) advance(end time.Duration) bool {
	s.now = min(s.wakeAt, end)
	s.core.SetTime(s.now)
	return s.now == s.wakeAt
}

func (s *story) passTime(duration time.Duration) (output []string) {
	began := s.now
	for s.advance(began + duration) {
		if actions := s.decide(); len(actions) > 0 {
			output = append(output, fmt.Sprintf("+%d %s", (s.now-began).Milliseconds(), strings.Join(describeAll(actions), ", ")))
		}
	}
	return output
}

func (s *story) idle(duration time.Duration) []string {
	began := s.now
	for s.core.PullExpired(); ; s.core.PullExpired() {
		for actions := s.decide(); len(actions) > 0; actions = s.decide() {
			for _, action := range actions {
				switch action := action.(type) {
				case Lease:
					s.core.Leased(true)
				case Offer:
					s.core.Offered(s.chooseJob(nil), 0, s.verdict)
				case Check:
					if len(action.Drop) > 0 {
						return []string{fmt.Sprintf("+%d %s", (s.now - began).Milliseconds(), describe(action))}
					}
					s.core.Checked(s.view)
				}
			}
		}
		if !s.advance(began + duration) {
			return nil
		}
	}
}

func describeAll(actions []Action) (texts []string) {
	for _, action := range actions {
		texts = append(texts, describe(action))
	}
	return texts
}

func describe(action Action) string {
	switch action := action.(type) {
	case Check:
		if len(action.Drop) > 0 {
			return fmt.Sprintf("check drop=%s held=%d", strings.Join(action.Drop, ","), action.Held)
		}
		return map[bool]string{true: "check start", false: "check"}[action.IsStart]
	case Lease:
		return fmt.Sprint("lease ", action.Duration.Milliseconds())
	case Pull:
		return fmt.Sprintf("pull %d for %d", action.Count, action.Expiry.Milliseconds())
	case Handle:
		return describeMessages("handle", action.Messages...) + describeSeen(action.Seen)
	case Save:
		return describeMessages("save "+string(action.Reason), action.Message) + describeSeen(action.Seen)
	case Split:
		return "split"
	case Offer:
		return describeMessages("offer", action.Messages...)
	case Ack:
		return describeMessages("ack", action.Messages...)
	case AckRemoved:
		return fmt.Sprintf("ack-removed %d to %d", action.First, action.Last)
	case Extend:
		return describeMessages("extend", action.Messages...)
	case GiveBack:
		return describeMessages("give-back", action.Messages...)
	case Postpone:
		return fmt.Sprint("postpone ", action.Delay.Milliseconds())
	case Explain:
		return strings.TrimSpace("explain " + string(action.Cause) + " " + action.Subject)
	}
	return map[Action]string{Inspect{}: "inspect", EndPull{}: "end-pull", Retry{}: "retry", GiveUp{}: "give-up"}[action]
}

func describeMessages(verb string, messages ...Message) string {
	for _, m := range messages {
		verb += fmt.Sprint(" ", m.Sequence)
	}
	return verb
}

func describeSeen(sequences []uint64) string {
	if len(sequences) == 0 {
		return ""
	}
	return " seen " + strings.Trim(fmt.Sprint(sequences), "[]")
}
