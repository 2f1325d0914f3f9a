package detect

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgtime"
)

const zoneVariable = "OUTBOX_TIME_ZONE"

// chooseZone finds the zone of the columns that have none.
func (s *survey) chooseZone(ctx context.Context) error {
	g, err := s.guessZone(ctx, filter(s.table.Columns, func(c *column) bool { return c.Type == mapping.Timestamp || c.is(kindDate) && dueNames.has(c.Name) }))
	if err != nil {
		return err
	}
	g.check = func(answer string) error {
		_, err := pgtime.LoadZone(answer)
		return err
	}
	name := s.chooseValue(zoneVariable, g)
	if s.zone, err = pgtime.LoadZone(name); err != nil {
		return fmt.Errorf("%s is %q: %w", zoneVariable, name, err)
	}
	return nil
}

// guessZone takes the zone that the newest row shows, or else the one in which a default writes the present time. The rows come first,
// since an ORM may write UTC in place of the default.
func (s *survey) guessZone(ctx context.Context, timestamps []*column) (guess, error) {
	if len(timestamps) == 0 || s.user.Given(zoneVariable) != "" {
		return guess{}, nil
	}
	name, err := inspect.ReadDatabaseZone(ctx, s.conn)
	if err != nil {
		return guess{}, err
	}
	var byDefault *column
	for _, c := range prefer(timestamps, func(c *column) bool { return createdNames.has(c.Name) && c.Default != "" }) {
		if written := pgtime.ZoneOfDefault(c.Default, name); written != "" && byDefault == nil {
			name = written
			byDefault = c
		}
	}
	due := dueNames.best(timestamps, kindTime, kindDate)
	zone, unknown := pgtime.LoadZone(name)
	if zone == nil && unknown == nil {
		if byDefault == nil && len(due) > 0 {
			s.warn("%s has no time zone, and is read as UTC. If the application writes local times, set %s", due[0].SQL, zoneVariable)
		}
		return guess{}, nil
	}
	shown, err := s.readZoneOfRows(ctx, createdNames.best(timestamps, kindTime), zone)
	switch {
	case err != nil:
		return guess{}, err
	case shown != "":
		return guess{value: shown, reason: "the creation time of the newest row fits this zone; the database's is " + name}, nil
	case byDefault != nil && unknown == nil:
		return guess{value: name, reason: "the default of " + byDefault.SQL + " writes the time of this zone; if the application writes UTC there, set UTC"}, nil
	}
	g := guess{question: fmt.Sprintf("In which time zone does the application write %s: UTC, or another? The database's is %s.", listColumns(timestamps), name)}
	if _, offset := time.Now().In(cmp.Or(zone, time.UTC)).Zone(); offset >= 0 || len(due) == 0 { // otherwise UTC can send rows too early
		g.value = "UTC"
		g.reason = "nothing shows that the application writes local times"
		g.optional = true
		s.warn("%s can have the times of the database's time zone, %s, and are read as UTC unless you set %s", listColumns(timestamps), name, zoneVariable)
	}
	return g, nil
}

// readZoneOfRows returns the zone or UTC, if the newest creation time is just now in only one of them, or lies ahead in only the other.
func (s *survey) readZoneOfRows(ctx context.Context, created []*column, zone *time.Location) (string, error) {
	if len(created) == 0 || zone == nil {
		return "", nil
	}
	shown, err := postgres.Value[string](ctx, s.conn, fmt.Sprintf(`select case
			when local_age < '-10 min' and utc_age >= '-10 min' then 'UTC' when utc_age < '-10 min' and local_age >= '-10 min' then $1::text
			when local_age between '-10 min' and '10 min' then $1 when utc_age between '-10 min' and '10 min' then 'UTC' else '' end
		from (select now() - (newest at time zone $1) as local_age, now() - (newest at time zone 'UTC') as utc_age
			from (select max(%s) as newest from %s where %[1]s < now() + interval '1 day' and isfinite(%[1]s)) as rows) as ages`,
		created[0].SQL, s.table.from()), pgtime.ZoneName(zone))
	return shown, fault.Wrap(err, "read the times of %s in %s", created[0].SQL, s.table.SQL)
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
			from (select %s as at, %s as created from %s where %s = 'pending') as pending where at < '9999-01-01'`,
			ahead, passed, level, s.timeOf(c), created, s.table.from(), s.mapping().Marker())).Scan(&c.lead)
		if err != nil {
			return fmt.Errorf("read the times of %s in %s: %w", c.SQL, s.table.SQL, err)
		}
	}
	return nil
}

// mayBeDue is false for the times of creation, expiry, a lease and past attempts.
func (c *column) mayBeDue() bool {
	if isTime := c.holdsTimes() || c.is(kindDate); !isTime || dueNames.has(c.Name) {
		return isTime
	}
	return (c.is(kindTime, kindDate) || timeNames.has(c.Name)) && !createdNames.has(c.Name) && !expiryNames.has(c.Name) && !neverDueNames.has(c.Name)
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
		case role == dueVariable && (c.holdsTimes() || c.is(kindDate)):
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
