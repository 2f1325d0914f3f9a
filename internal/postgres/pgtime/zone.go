package pgtime

import (
	"errors"
	"regexp"
	"slices"
	"time"
	_ "time/tzdata" // the image has no files of zones
)

// LoadZone returns a zone by a name that means the same to Postgres. UTC is nil.
func LoadZone(name string) (*time.Location, error) {
	zone, err := time.LoadLocation(name)
	switch {
	// Postgres takes these for abbreviations, which have no summer time.
	case err != nil, slices.Contains([]string{"Local", "localtime", "CET", "EET", "MET", "WET"}, name):
		return nil, errors.New("write the name of a time zone, such as Europe/Berlin or UTC")
	case utcNames.MatchString(name):
		return nil, nil
	}
	return zone, nil
}

var utcNames = regexp.MustCompile(`^(|(Etc/)?(UTC|UCT|GMT([+-]?0)?|Greenwich|Universal|Zulu))$`)

// ZoneName is the inverse of LoadZone.
func ZoneName(zone *time.Location) string { return zone.String() } // that of nil is UTC

// ToTimestamp returns a date as its midnight, and any other text as it is.
func ToTimestamp(text []byte) []byte {
	if len(text) != len(time.DateOnly) || text[4] != '-' {
		return text
	}
	return slices.Concat(text, []byte(" 00:00:00"))
}

// ToUTC returns a timestamp without time zone as Postgres prints that time in UTC. Any other text, and any text if zone is nil, is
// returned as it is.
func ToUTC(text []byte, zone *time.Location) []byte { return convertToUTC(text, zone, offsetOf) }

// ToFirstUTC is ToUTC, but takes a time that the clocks show twice for the first one.
func ToFirstUTC(text []byte, zone *time.Location) []byte {
	return convertToUTC(text, zone, firstOffsetOf)
}

func convertToUTC(text []byte, zone *time.Location, findOffset func(time.Time, *time.Location) time.Duration) []byte {
	if zone == nil || !isTimestamp(text) {
		return text
	}
	wall, err := time.Parse(time.DateTime, string(text))
	if err != nil {
		return text
	}
	return wall.Add(-findOffset(wall, zone)).AppendFormat(nil, printed)
}

// printed is the layout of a timestamptz.
const printed = "2006-01-02 15:04:05.999999-07"

// offsetOf returns the offset of a time that the zone's clocks show. Where they show it twice or never, Postgres takes the later time.
//
// Source: https://www.postgresql.org/docs/current/datetime-invalid-input.html
func offsetOf(wall time.Time, zone *time.Location) time.Duration {
	if after := offsetAt(wall.Add(24*time.Hour), zone); offsetAt(wall.Add(-after), zone) == after {
		return after
	}
	return offsetAt(wall.Add(-24*time.Hour), zone)
}

// firstOffsetOf is offsetOf, but takes the earlier time where the clocks show it twice.
func firstOffsetOf(wall time.Time, zone *time.Location) time.Duration {
	if before := offsetAt(wall.Add(-24*time.Hour), zone); offsetAt(wall.Add(-before), zone) == before {
		return before
	}
	return offsetOf(wall, zone)
}

func offsetAt(at time.Time, zone *time.Location) time.Duration {
	_, seconds := at.In(zone).Zone()
	return time.Duration(seconds) * time.Second
}

var (
	presentTime = regexp.MustCompile(`(?i)\b(now\(\)|(current_|local|clock_|statement_|transaction_)timestamp)`)
	namedZone   = regexp.MustCompile(`(?i)(?:timezone\(|at time zone )'([^']+)'`)
)

// ZoneOfDefault returns the zone in which the default of a timestamp column gives the present time, in a session of this zone. It is empty
// for any other default.
func ZoneOfDefault(sql, session string) string {
	if !presentTime.MatchString(sql) {
		return ""
	}
	named := namedZone.FindStringSubmatch(sql)
	switch {
	case named == nil:
		return session
	case named[1] == "utc":
		return "UTC"
	}
	return named[1]
}
