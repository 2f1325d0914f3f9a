package drills

import (
	"bufio"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"

	"outbox-relay/internal/test/testenv"
)

var (
	adoptFlag     = regexp.MustCompile(`--(stream-lost|stream-end|skip-missed|start-over|ids-kept)`)
	setval        = regexp.MustCompile(`(?m)^ +SELECT setval.*;$`)
	repairCommand = regexp.MustCompile("`outbox-relay (verify --repair[^`]*)`")
	givenUpLine   = regexp.MustCompile(`lost events can't be sent again.*`)
	// idWithTable matches the id of an event of the second table, as the log has it.
	idWithTable = regexp.MustCompile(`\\"\w+\\"\.\\"\w+\\":[\w-]+`)
)

// followManual takes the steps of docs/restoring.md that come after the restore of the servers.
func (d *drill) followManual() {
	if d.has("nats-empty") {
		d.declareStream()
	}
	if d.has("mirror", "lagging-mirror") && d.has("own") {
		d.env["OUTBOX_STREAM"] = "COPY"
	}
	d.require("migrate")
	if d.has("unreadable-table") {
		d.revokeTable()
	}
	d.followAdopt()
	// The operator has lost the first output, so a second adopt must print the statements again.
	first := setval.FindAllString(d.transcript.String(), -1)
	output, _ := d.run("adopt", "--dry-run")
	statements := setval.FindAllString(output, -1)
	if len(first) > 0 && len(statements) == 0 {
		d.Error("a second adopt prints no setval")
	}
	for _, statement := range statements {
		d.raiseSequence(statement)
	}
	if d.has("nats-empty", "nats-backup") {
		d.recreateConsumer()
	}
	d.startOrFollowRefusal()
	d.reports = d.readStatus()
	d.repair()
	if strings.Contains(d.readStatus(), "--accept-gaps") {
		d.run("verify", "--accept-gaps", "--yes")
	}
	d.write()
	d.require("wait")
	d.consume()
	d.transcript.WriteString(d.relay.Logs())
}

// startOrFollowRefusal allows the one refusal that the manual announces. Only a start can compare consumed messages with the slot.
func (d *drill) startOrFollowRefusal() {
	d.relay = testenv.StartBinary(d, d.binary, d.chooseRole("run"))
	testenv.Eventually(d, "the relay to stream or stop", func() bool { return strings.Contains(d.relay.Logs(), "msg=streaming") || !d.relay.Running() })
	if d.relay.Running() {
		d.grantTable()
		d.require("wait")
		return
	}
	if d.grantTableIfNeeded(d.relay.Logs()) {
		d.transcript.WriteString(d.relay.Logs())
		d.awaitFreeSlot()
		d.startOrFollowRefusal()
		return
	}
	if !d.has("work-queue") || !strings.Contains(d.relay.Logs(), "`outbox-relay adopt --stream-end`") {
		d.Fatal("the relay doesn't start")
	}
	d.transcript.WriteString(d.relay.Logs())
	d.awaitFreeSlot()
	d.followAdopt("--stream-end")
	d.startRelay()
}

// followAdopt runs adopt, and then whatever its last line names.
func (d *drill) followAdopt(flags ...string) {
	var earlier []string
	for {
		args := slices.Concat([]string{"adopt", "--yes", "--wait", "1s"}, flags)
		_, wouldSucceed := d.run(append(args, "--dry-run")...)
		if d.has("killed-adopt") {
			for step := 1 + d.random.IntN(2); d.killAtStep(step, args); {
				step += 1 + d.random.IntN(2)
			}
		}
		output, succeeded := d.run(args...)
		if !succeeded && d.grantTableIfNeeded(output) {
			continue
		}
		if succeeded && slices.Contains(flags, "--stream-end") {
			d.hasSkippedMessages = true
		}
		if succeeded != wouldSucceed {
			d.Errorf("--dry-run has given another verdict than %s", args)
		}
		output = strings.TrimSpace(output)
		advice := output[strings.LastIndexByte(output, '\n')+1:]
		if succeeded && !strings.Contains(advice, "can't start yet") {
			return
		}
		if slices.Contains(earlier, advice) {
			d.Fatalf("the advice leads nowhere: %s", advice)
		}
		earlier = append(earlier, advice)
		flags = adoptFlag.FindAllString(advice, -1)
		if strings.Contains(advice, "set OUTBOX_BACKFILL=false") {
			d.env["OUTBOX_BACKFILL"] = "false"
		}
	}
}

// killAtStep runs adopt, and kills it as soon as it announces that step. It returns false if the command has fewer steps.
func (d *drill) killAtStep(step int, args []string) bool {
	command := exec.CommandContext(d.Context(), d.binary, args...)
	for name, value := range d.chooseRole("adopt") {
		command.Env = append(command.Env, name+"="+value)
	}
	output, err := command.StdoutPipe()
	d.must(err)
	command.Stderr = command.Stdout
	d.must(command.Start())
	fmt.Fprintf(&d.transcript, "$ %s, killed at step %d\n", strings.Join(args, " "), step)
	for lines := bufio.NewScanner(output); lines.Scan(); {
		if strings.HasSuffix(lines.Text(), " ...") {
			step--
		}
		if step == 0 {
			_ = command.Process.Kill() // it may have ended by itself
		}
		fmt.Fprintln(&d.transcript, lines.Text())
	}
	_ = command.Wait() // the next run shows a failure
	testenv.Eventually(d, "the end of its connections", func() bool {
		return d.holds(`not exists (select from pg_stat_activity where application_name like 'outbox-relay%')`)
	})
	return step <= 0
}

// raiseSequence runs a printed statement. Where the output or the manual asks for it, it inserts the consumer's highest id.
func (d *drill) raiseSequence(statement string) {
	highest := fmt.Sprint(d.findHighestConsumedID() + 1000)
	if d.hasLostMessages() {
		statement = strings.Replace(statement, "));", ", "+highest+"));", 1)
	}
	d.exec(strings.ReplaceAll(statement, "HIGHEST_ID", highest))
}

func (d *drill) readStatus() string {
	output, _ := d.run("status")
	return strings.Join(strings.Fields(output), " ")
}

// repair sends the missing rows as status says. With any, the manual asks for a replay after each loss at NATS.
func (d *drill) repair() {
	needsReplay := d.has("any") && (d.hasLostMessages() || strings.Contains(d.reports, "outbox-relay replay"))
	// With delete, verify can't repair, so only the notice's own remedy sends the rows that nothing could check.
	// The notice asks for it if the application wrote after the last wait, as it does before each sudden disaster.
	hasUncheckedRows := d.has("delete") && d.hasReported(uncheckedRowsReport) && (d.hasLostMessages() || d.has("sudden"))
	if needsReplay || hasUncheckedRows {
		for _, table := range d.tables {
			d.replaySinceInstallation(table)
		}
	}
	d.replayUnreadableRows()
	for _, command := range repairCommand.FindAllStringSubmatch(d.reports, -1) {
		d.run(append(strings.Fields(command[1]), "--yes")...)
	}
	if repairCommand.MatchString(d.readStatus()) {
		d.run("verify", "--repair", "--all", "--yes")
	}
}

// replayUnreadableRows sends the events that a refill has given up because it had no privilege on their table.
func (d *drill) replayUnreadableRows() {
	if !d.has("unreadable-table") || !d.hasReported(rowlessReport) {
		return
	}
	for _, line := range givenUpLine.FindAllString(d.relay.Logs(), -1) {
		for _, id := range idWithTable.FindAllString(line, -1) {
			d.run("replay", "--yes", "--id", strings.ReplaceAll(id, `\`, ""))
		}
	}
}

// replaySinceInstallation names the zone of the rows' times only if the command asks for it.
func (d *drill) replaySinceInstallation(table string) {
	args := []string{"replay", "--yes", "--table", table, "--from", d.installedAt.UTC().Format(time.RFC3339Nano)}
	preview, _ := d.run(append(args, "--dry-run")...)
	if strings.Contains(preview, "set OUTBOX_TIME_ZONE") {
		d.env["OUTBOX_TIME_ZONE"] = d.zone
		defer delete(d.env, "OUTBOX_TIME_ZONE")
	}
	d.run(args...)
}
