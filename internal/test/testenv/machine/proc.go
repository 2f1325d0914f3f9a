package machine

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// This file reads what a process uses from /proc of Linux: for those who measure the relay
// and the servers next to it.

// ProcessCPU is what the living threads of a process have run, user and system.
// Source: Documentation/scheduler/sched-stats.rst of Linux: the first number of a
// schedstat, in ns.
func ProcessCPU(pid int) (time.Duration, error) {
	ns, err := sum(pid, "schedstat", number)
	return time.Duration(ns), err
}

// ChildrenCPU returns the CPU time of the children of a process that have ended, and for which it has waited.
// Source: proc_pid_stat(5): the fields cutime and cstime, in hundredths of a second.
func ChildrenCPU(pid int) (time.Duration, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	// The second field is the program's name in parentheses, and can contain spaces.
	fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
	const cutime, cstime = 13, 14
	user, userErr := number(fields[cutime])
	system, systemErr := number(fields[cstime])
	return time.Duration(user+system) * 10 * time.Millisecond, errors.Join(userErr, systemErr)
}

// ProcessWakeUps is how often the living threads of a process have waited.
func ProcessWakeUps(pid int) (int64, error) {
	return sum(pid, "status", func(text string) (int64, error) { return field(text, "voluntary_ctxt_switches") })
}

// Memory is a kind of memory that a process has, as its status names it.
type Memory string

const (
	Peak     Memory = "VmHWM"   // the largest resident set. (What getrusage says of a child begins with the parent's.)
	Resident Memory = "VmRSS"   // at present
	Private  Memory = "RssAnon" // for itself: a backend's without shared_buffers
)

// Of is how much of it the process has, in bytes.
func (m Memory) Of(pid int) (int64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	kib, err := field(string(text), string(m))
	return kib << 10, err
}

// Load tells how busy the machine was with other things: of 1, 5 and 15 minutes.
func Load() string {
	text, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return "unknown"
	}
	return strings.Join(strings.Fields(string(text))[:3], " ")
}

// sum adds up a figure of all threads.
func sum(pid int, file string, figure func(text string) (int64, error)) (total int64, err error) {
	paths, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/%s", pid, file))
	if err == nil && len(paths) == 0 {
		err = fmt.Errorf("/proc/%d: no such process", pid)
	}
	for _, path := range paths {
		text, readErr := os.ReadFile(path)
		if readErr != nil {
			continue // the thread has ended
		}
		n, figureErr := figure(string(text))
		total, err = total+n, errors.Join(err, figureErr)
	}
	return total, err
}

func field(status, name string) (int64, error) {
	_, value, _ := strings.Cut("\n"+status, "\n"+name+":")
	n, err := number(value)
	if err != nil {
		return 0, fmt.Errorf("read %s of a process: %w", name, err)
	}
	return n, nil
}

// number reads the first word.
func number(text string) (int64, error) {
	words := strings.Fields(text)
	if len(words) == 0 {
		return 0, errors.New("no value")
	}
	return strconv.ParseInt(words[0], 10, 64)
}
