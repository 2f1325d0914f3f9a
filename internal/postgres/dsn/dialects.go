package dsn

import (
	"errors"
	"regexp"
	"strings"
)

var (
	// driverScheme matches the schemes with which JDBC, R2DBC and SQLAlchemy choose their driver.
	driverScheme = regexp.MustCompile(`(?i)^(jdbc:|r2dbc:)?postgres(ql)?(\+\w+)?://`)
	// dotNet matches the beginning of Npgsql's form, which libpq would read as one long value.
	dotNet   = regexp.MustCompile(`(?i)^(host|server|data source|database|port|user ?(id|name))\s*=[^;=']*;\s*[a-z ]+=`)
	barePort = regexp.MustCompile(`^:?\d+$`)
)

// translateDialect returns another driver's URL as libpq reads it, and names the forms that it can't translate safely.
func translateDialect(s string) (string, error) {
	switch {
	case dotNet.MatchString(s):
		return "", errors.New("is a .NET connection string: write postgres://user:password@host:5432/database, with special characters as %XX")
	case barePort.MatchString(s):
		return "", errors.New("is a bare port: write postgres://user:password@host:" + strings.TrimPrefix(s, ":") + "/database")
	}
	scheme := driverScheme.FindStringSubmatch(s)
	if scheme == nil || scheme[1]+scheme[3] == "" {
		return s, nil
	}
	address, query, hasQuery := strings.Cut(s[len(scheme[0]):], "?")
	if !hasQuery {
		return "postgres://" + address, nil
	}
	var parameters []string
	for parameter := range strings.SplitSeq(query, "&") {
		if !strings.HasPrefix(parameter, "ssl=") || !strings.Contains("&"+query, "&sslmode=") {
			parameters = append(parameters, translateParameter(parameter))
		}
	}
	return "postgres://" + address + "?" + strings.Join(parameters, "&"), nil
}

// driverParameters has libpq's spelling for whole parameters of other drivers, or for their names.
//
// Source: https://jdbc.postgresql.org/documentation/use/, where ssl=true also verifies the server.
var driverParameters = map[string]string{
	"ssl=true": "sslmode=verify-full", "ssl=false": "sslmode=prefer", "targetServerType=primary": "target_session_attrs=primary",
	"ssl": "sslmode", "sslMode": "sslmode", "ApplicationName": "application_name", "connectTimeout": "connect_timeout",
}

func translateParameter(parameter string) string {
	name, value, hasValue := strings.Cut(parameter, "=")
	switch {
	case !hasValue:
	case driverParameters[parameter] != "":
		return driverParameters[parameter]
	case driverParameters[name] != "":
		return driverParameters[name] + "=" + value
	}
	return strings.ReplaceAll(parameter, "+", "%20") // these drivers decode a form
}
