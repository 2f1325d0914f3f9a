package detect

// Use is what the relay does with a column, and why.
type Use struct{ Column, Role, Reason string }

const notSent = "not sent"

// use records a role of a column, which can have several.
func (s *survey) use(c *column, role, reason string) {
	if s.isUsed(c) {
		role = s.uses[c].Role + ", " + role
		reason = s.uses[c].Reason
	}
	s.uses[c] = Use{Role: role, Reason: reason}
}

func (s *survey) isUsed(c *column) bool {
	role := s.uses[c].Role
	return role != "" && role != notSent && role != "open"
}

// listUses gives each column its line. chooseHeaders has decided on all that had no role.
func (s *survey) listUses() {
	for _, c := range s.table.Columns {
		s.proposal.Columns = append(s.proposal.Columns, Use{c.SQL, s.uses[c].Role, s.uses[c].Reason})
	}
	for _, name := range s.table.Generated {
		s.proposal.Columns = append(s.proposal.Columns, Use{name, notSent, "it is generated, so logical decoding doesn't send it"})
	}
}
