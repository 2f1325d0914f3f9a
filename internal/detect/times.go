package detect

import (
	"context"
	"fmt"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/mapping"
	"outbox-relay/internal/marker"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/outbox/event"
)

const zoneVariable = "OUTBOX_TIME_ZONE"

// chooseZone finds the zone of the columns that have none.
func (s *survey) chooseZone(ctx context.Context) error {
	g, err := s.guessZone(ctx, filter(s.table.Columns, func(c *column) bool { return c.Type == mapping.Timestamp }))
	if err != nil {
		return err
	}
	name := s.chooseValue(zoneVariable, g)
	if s.zone, err = pgtime.LoadZone(name); err != nil {
		return fmt.Errorf("%s is %q: %w", zoneVariable, name, err)
	}
	return nil
}

// guessZone takes the zone in which a default writes the present time. An ORM may write UTC in place of the default, which
// shows if the times would lie ahead.
func (s *survey) guessZone(ctx context.Context, timestamps []*column) (guess, error) {
	if len(timestamps) == 0 || s.user.Given(zoneVariable) != "" {
		return guess{}, nil
	}
	database, err := marker.ReadDatabaseZone(ctx, s.conn)
	if err != nil {
		return guess{}, err
	}
	name, source := database, (*column)(nil)
	for _, c := range prefer(timestamps, func(c *column) bool { return createdNames.has(c.Name) && c.Default != "" }) {
		if written := pgtime.ZoneOfDefault(c.Default, database); written != "" && source == nil {
			name, source = written, c
		}
	}
	zone, unknown := pgtime.LoadZone(name)
	if zone == nil && unknown == nil {
		if source == nil && len(dueNames.best(timestamps, kindTime)) > 0 {
			s.warn("%s has no time zone, and is read as UTC. If the application writes local times, set %s", dueNames.best(timestamps, kindTime)[0].SQL, zoneVariable)
		}
		return guess{}, nil
	}
	if source != nil && unknown == nil {
		isUTC, err := postgres.Value[bool](ctx, s.conn, fmt.Sprintf(`select (max(%s) at time zone $1::text > now() + interval '10 min'
			and max(%[1]s) at time zone 'UTC' <= now() + interval '10 min') is true from %s`, source.SQL, s.table.SQL), name)
		if !isUTC || !createdNames.has(source.Name) {
			return guess{value: name, reason: "the default of " + source.SQL + " writes the time of this zone; if the application writes UTC there, set UTC"}, fault.Wrap(err, "read %s", source.SQL)
		}
	}
	s.warn("%s can have the times of the database's time zone, %s, and are read as UTC unless you set %s", listColumns(timestamps), name, zoneVariable)
	return guess{value: "UTC", reason: "no default shows that the application writes local times", optional: true,
		question: fmt.Sprintf("In which time zone does the application write %s? The database's is %s.", listColumns(timestamps), name)}, nil
}

// lead says how the times of a column relate to their pending rows.
type lead int

const (
	level  lead = iota // none is known to have been in the future
	passed             // some were in the future when their rows were created
	ahead              // some are in the future now
)

// measureLeads reads the lead of each time that could be a due time.
func (s *survey) measureLeads(ctx context.Context) error {
	created := "null::timestamptz"
	if found := createdNames.best(filter(s.table.Columns, (*column).holdsTimes), kindTime, kindInteger); len(found) > 0 {
		created = s.timeOf(found[0])
	}
	for _, c := range filter(s.unused(), (*column).mayBeDue) {
		err := s.conn.QueryRow(ctx, fmt.Sprintf(`select coalesce(max(case when at > greatest(now(), created) + interval '2 s' then %d when at > created + interval '5 s' then %d end), %d)
			from (select %s as at, %s as created from %s e where %s = 'pending') as pending where at < '9999-01-01'`,
			ahead, passed, level, s.timeOf(c), created, s.table.SQL, s.mapping().Marker())).Scan(&c.lead)
		if err != nil {
			return fmt.Errorf("read the times of %s in %s: %w", c.SQL, s.table.SQL, err)
		}
	}
	return nil
}

// mayBeDue is false for the times of creation, expiry, a lease and past attempts.
func (c *column) mayBeDue() bool {
	if !c.holdsTimes() || dueNames.has(c.Name) {
		return c.holdsTimes()
	}
	return (c.is(kindTime) || timeNames.has(c.Name)) && !createdNames.has(c.Name) && !expiryNames.has(c.Name) && !neverDueNames.has(c.Name)
}

// mapping returns the pieces of SQL for the roles that are decided so far.
func (s *survey) mapping() mapping.Table {
	m := mapping.Table{Name: s.table.SQL, Types: map[string]string{},
		Columns: event.Columns{AsIs: true, Names: map[string]string{}, Statuses: s.statuses, Zone: s.zone}}
	for _, c := range s.table.Columns {
		m.Types[c.Name] = c.Type
		switch role := s.roles[c]; {
		case role == statusVariable && s.statuses.Pending != nil:
			m.Columns.Names["status"] = c.Name
		case role == publishedAtVariable && c.holdsTimes():
			m.Columns.Names["published_at"] = c.Name
		case role == createdVariable && c.holdsTimes():
			m.Columns.Names["created_at"] = c.Name
		case role == dueVariable && c.holdsTimes():
			m.Columns.DueAt = c.Name
		}
	}
	return m
}

// timeOf returns a column of the row e as a timestamptz.
func (s *survey) timeOf(c *column) string {
	m := s.mapping()
	m.Columns.DueAt = c.Name
	return m.DueTime()
}
