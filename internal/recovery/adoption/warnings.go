package adoption

// addWarnings returns the plan with the harms of a restore that the relay can neither see nor prevent.
func (f Facts) addWarnings(plan Plan) Plan {
	if !f.Database.MayBeSetBack {
		return plan
	}
	if plan.Has(FindLeftOutRows) && f.Database.KeepsRows {
		plan.Warnings = append(plan.Warnings, "With OUTBOX_AFTER_PUBLISH=keep, the search for unpublished rows can miss some. If the application "+
			"has written rows since `outbox-relay wait` last succeeded, replay the rows from that time on.")
	}
	if plan.Has(RenewCheckpoint) && !f.usesOwnStream() {
		plan.Warnings = append(plan.Warnings, "With OUTBOX_STREAM_MODE=any, nothing stops the other relay. Stop it yourself.")
	}
	if f.hidesLaterMessages() {
		plan.Warnings = append(plan.Warnings, "If this database was restored, the relay can't see what was published after the backup. "+
			"Consumers may have events that the database lacks, which status does NOT REPORT, and pending rows can REPEAT.")
	}
	if plan.Has(RecordLoss) {
		plan.Warnings = append(plan.Warnings, "If this database was restored, new messages also get sequence numbers that the lost ones had. "+
			"Streams that mirror this one, or have it as a source, then SKIP THE NEW MESSAGES: create those streams again.")
	}
	if f.Stream.FirstGone != 0 && !f.Move.Rows {
		plan.Warnings = append(plan.Warnings, "Messages after the checkpoint are consumed or expired. After a restore, their events can REPEAT, "+
			"and the relay may stop at its start to ask for your consent.")
	}
	return f.addIDAdvice(plan)
}

// hidesLaterMessages reports whether adopt can't read what was published after the checkpoint, because of the stream's mode or a loss of
// messages.
func (f Facts) hidesLaterMessages() bool { return !f.comparesMessages() || f.hasLostMessages() }
