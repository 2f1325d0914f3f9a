package main

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/test/testenv/pgserver/child"
)

// program is a process with its log.
type program struct {
	*child.Process
	name string
	log  child.Log
}

// start starts a program, which close stops, and returns once its log has ready.
func (s *servers) start(ctx context.Context, name string, cmd *exec.Cmd, ready string) (*program, error) {
	p := &program{name: name}
	cmd.Stdout, cmd.Stderr = &p.log, &p.log
	var err error
	if p.Process, err = child.Start(cmd, syscall.SIGTERM); err != nil {
		return nil, err
	}
	s.programs = append(s.programs, p)
	return p, wait.Until(ctx, 5*time.Millisecond, func() (bool, error) {
		log, _ := p.log.Read()
		return strings.Contains(log, ready), p.fault()
	})
}

// kill kills the program in whatever it is doing.
func (p *program) kill() {
	_ = p.Signal(syscall.SIGKILL) // it may have ended, which its log then tells
	<-p.Done()
}

// stop lets the program finish. One that was killed is no error.
func (p *program) stop() error {
	_ = p.Signal(syscall.SIGTERM) // it may have ended
	if p.ExitCode() > 0 {
		return p.ended()
	}
	return nil
}

// fault is that the program has ended by itself; nil: it runs.
func (p *program) fault() error {
	if p.Running() {
		return nil
	}
	return p.ended()
}

func (p *program) ended() error {
	log, _ := p.log.Read()
	return fmt.Errorf("%s ended with exit code %d:\n%s", p.name, p.ExitCode(), log)
}
