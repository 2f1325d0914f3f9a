package postgres

import (
	"regexp"
	"strings"
)

var plain = regexp.MustCompile(`^[a-z_][a-z0-9_$]*$`)

// Name is a name for people, such as public.events: in double quotes only where it must
// be, key words aside.
func Name(parts ...string) string {
	shown := make([]string, len(parts))
	for i, part := range parts {
		if shown[i] = part; !plain.MatchString(part) {
			shown[i] = Quote(part)
		}
	}
	return strings.Join(shown, ".")
}

// DatabaseOID is SQL for the current database's OID. Some services withhold pg_database, so it takes the OID from the path of a catalog's file.
const DatabaseOID = `pg_catalog.split_part(pg_catalog.pg_relation_filepath('pg_catalog.pg_class'), '/', -2)::pg_catalog.oid`
