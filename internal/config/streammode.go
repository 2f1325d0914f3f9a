package config

// readStreamMode reports whether OUTBOX_STREAM_MODE is any. It then clears the variables that only own uses, and names those that were set.
func (e *environment) readStreamMode(f *faults) (isAny bool, ignored []string) {
	if read(f, e.StreamMode, oneOf("own", "any")) != "any" {
		return false, nil
	}
	for _, t := range []*text{&e.Stream, &e.StreamCreate, &e.StreamSubjects, &e.StreamExclusive, &e.StreamReplicas, &e.StreamMaxAge, &e.StreamMaxBytes,
		&e.StreamDuplicateWindow, &e.MessageID} {
		t.value = ""
		if t.isExplicit() {
			ignored = append(ignored, t.name)
		}
	}
	e.MessageID.value = "Outbox-Id"
	if read(new(faults), e.ConfirmDelay, ParseDuration) > 0 {
		f.add(e.ConfirmDelay.name, "is set, but with %s=any the relay doesn't notice that a stream has lost messages, so it can't send them again: "+
			"unset it, and give the streams replicas or the NATS servers sync_interval: always", e.StreamMode.name)
	}
	return true, ignored
}
