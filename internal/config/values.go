package config

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"math/big"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/event"
	"outbox-relay/internal/relay/endpoints"
)

// oneOf returns a parser that takes one of these values, in any case, and returns it as it is written here.
func oneOf[T ~string](values ...T) func(string) (T, error) {
	return func(s string) (T, error) {
		var names []string
		for _, v := range values {
			if strings.EqualFold(s, string(v)) {
				return v, nil
			}
			names = append(names, string(v))
		}
		return "", fmt.Errorf("is %q: it must be %s", s, list(names))
	}
}

// parseLevel takes four names. slog itself would also take offsets such as info+2.
func parseLevel(s string) (slog.Level, error) {
	synonyms := map[string]string{"information": "info", "warning": "warn", "err": "error"}
	name, err := oneOf("debug", "info", "warn", "error")(cmp.Or(synonyms[strings.ToLower(s)], s))
	if err != nil {
		return 0, err
	}
	var level slog.Level
	return level, level.UnmarshalText([]byte(name))
}

// parseBool takes the usual words for yes and no, in any case.
func parseBool(s string) (bool, error) {
	switch strings.ToLower(s) {
	case "true", "t", "yes", "y", "on", "enabled", "1":
		return true, nil
	case "false", "f", "no", "n", "off", "disabled", "0":
		return false, nil
	}
	return false, fmt.Errorf("is %q: it must be true or false", s)
}

// between returns a parser of whole numbers from low to high, both included.
func between(low, high int) func(string) (int, error) {
	return func(s string) (int, error) {
		n, err := strconv.Atoi(s)
		if err != nil || n < low || n > high {
			return 0, fmt.Errorf("is %q: write a whole number from %d to %d", s, low, high)
		}
		return n, nil
	}
}

// durationUnits has the spellings of each unit. Months and years have no fixed length.
var durationUnits = map[time.Duration][]string{
	time.Nanosecond:    {"ns"},
	time.Microsecond:   {"us", "µs", "μs"},
	time.Millisecond:   {"ms", "millisecond", "milliseconds"},
	time.Second:        {"s", "sec", "secs", "second", "seconds"},
	time.Minute:        {"m", "min", "mins", "minute", "minutes"},
	time.Hour:          {"h", "hr", "hrs", "hour", "hours"},
	24 * time.Hour:     {"d", "day", "days"},
	7 * 24 * time.Hour: {"w", "week", "weeks"},
}

// calendarUnits has the days that are suggested for a month or a year.
var calendarUnits = map[string]float64{"mo": 30, "mon": 30, "mons": 30, "month": 30, "months": 30, "y": 365, "yr": 365, "yrs": 365, "year": 365, "years": 365}

// durationPart matches the first number of a duration, and its unit.
var durationPart = regexp.MustCompile(`^\+?(\d+\.?\d*|\.\d+) *(\pL+) *`)

// ParseDuration reads numbers with units: 90s, 1d12h, 7 days. 0 needs no unit, and may be written as off; what it means
// depends on the variable.
func ParseDuration(s string) (time.Duration, error) {
	switch {
	case slices.Contains([]string{"0", "+0", "-0", "off"}, strings.ToLower(s)):
		return 0, nil
	case strings.HasPrefix(s, "-"):
		return 0, fmt.Errorf("is %q: a duration can't be negative", s)
	}
	sum := 0.0
	for rest := s; ; {
		part := durationPart.FindStringSubmatch(rest)
		if part != nil && calendarUnits[strings.ToLower(part[2])] > 0 {
			number, _ := strconv.ParseFloat(part[1], 64)
			return 0, fmt.Errorf("is %q, but months and years have no fixed length: write days, such as %gd", s, math.Round(number*calendarUnits[strings.ToLower(part[2])]))
		}
		if part == nil || findUnit(part[2]) == 0 {
			return 0, fmt.Errorf("is %q: write a duration with its unit, like 10s, 2m, 24h or 7d", s)
		}
		number, _ := strconv.ParseFloat(part[1], 64) // out of range, it is infinite
		if sum += number * float64(findUnit(part[2])); sum >= math.MaxInt64 {
			return 0, fmt.Errorf("is %q: write a duration of at most 292 years", s)
		}
		if rest = rest[len(part[0]):]; rest == "" {
			return time.Duration(math.Round(sum)), nil
		}
	}
}

// findUnit returns the duration that a word stands for; 0 if there is none. M could be minutes or months.
func findUnit(word string) time.Duration {
	for unit, spellings := range durationUnits {
		if word != "M" && slices.Contains(spellings, strings.ToLower(word)) {
			return unit
		}
	}
	return 0
}

// parseServerDuration reads a duration for a stream. A NATS server takes 0, or 100 ms and more.
func parseServerDuration(s string) (time.Duration, error) {
	d, err := ParseDuration(s)
	if err == nil && d > 0 && d < 100*time.Millisecond {
		return 0, fmt.Errorf("is %q: the server accepts 0, or 100ms or more", s)
	}
	return d, err
}

// parseBackoff reads the first pause before an automatic retry, which is at least a second.
func parseBackoff(s string) (time.Duration, error) {
	d, err := ParseDuration(s)
	if err == nil && d < time.Second {
		return 0, fmt.Errorf("is %q: it must be at least 1s", s)
	}
	return d, err
}

// sizeSyntax captures a size's number and unit. The status page puts a no-break space between them.
var sizeSyntax = regexp.MustCompile(`(?i)^(\d+(?:\.\d+)?|\d{1,3}(?:,\d{3})+)[\s\pZ]*(?:bytes|([a-z]*))\s*$`)

// parseSize reads a number of bytes, with or without a unit, in any case. KiB and its like are powers
// of 1024, KB and its like powers of 1000. A size such as 1.1 KiB is rounded down to whole bytes.
func parseSize(s string) (int64, error) {
	errSyntax := fmt.Errorf("is %q: write a size like 64MiB, 1.5GB or a number of bytes, without a comma or sign", s)
	match := sizeSyntax.FindStringSubmatch(s)
	if match == nil {
		return 0, errSyntax
	}
	number := match[1]
	unit := match[2]
	unitBytes, err := humanize.ParseBytes("1" + unit)
	// doctor prints 1,500 bytes, but 1,500GB can mean 1.5 GB or 1500 GB.
	if err != nil || unitBytes > 1 && strings.Contains(number, ",") {
		return 0, errSyntax
	}
	// A float would round large sizes.
	exact, _ := new(big.Rat).SetString(strings.ReplaceAll(number, ",", "")) // sizeSyntax has checked it
	exact.Mul(exact, new(big.Rat).SetUint64(unitBytes))
	size := new(big.Int).Quo(exact.Num(), exact.Denom())
	switch {
	case len(unit) == 1 && unitBytes > 1:
		return 0, fmt.Errorf("is %q, which is in powers of 1024 for Docker and of 1000 for Kubernetes: write %siB or %[2]sB", s, number+strings.ToUpper(unit))
	case unitBytes == 1 && strings.Contains(number, "."):
		return 0, fmt.Errorf("is %q: write a whole number of bytes, or add a unit such as MiB", s)
	case size.Sign() == 0 && exact.Sign() > 0: // 0 would mean no limit
		return 0, fmt.Errorf("is %q, which is less than a byte: write a size like 64MiB", s)
	case !size.IsInt64():
		return 0, fmt.Errorf("is %q: it must be less than 8EiB", s)
	}
	return size.Int64(), nil
}

// parseInflightBytes reads the window's size, which is at least 1 MiB, as in memory.go of package main.
func parseInflightBytes(s string) (int, error) {
	n, err := parseSize(s)
	if err == nil && n < 1<<20 {
		return 0, fmt.Errorf("is %q: it must be at least 1MiB", s)
	}
	return int(n), err
}

// parseHTTPAddr reads an address to listen on. The host may be empty, for all addresses, and the port 0,
// for any that is free.
func parseHTTPAddr(s string) (string, error) {
	switch {
	case strings.EqualFold(s, "off"):
		return "", nil
	case isPort(s, 0):
		return "", fmt.Errorf("is %q, a bare port: write 127.0.0.1:%[1]s for this machine only, or :%[1]s for all addresses", s)
	}
	_, port, err := net.SplitHostPort(s)
	if err != nil || !isPort(port, 0) {
		return "", fmt.Errorf("is %q: write host:port such as 127.0.0.1:8080, or leave it empty for no HTTP", s)
	}
	return s, nil
}

// checkHTTPToken accepts a token that can't be guessed and that a header can carry.
func checkHTTPToken(token string) error {
	if len(token) < 16 {
		return fmt.Errorf("has %d characters: it must have at least 16, for example from `openssl rand -hex 32`", len(token))
	}
	if !isURIText(token) {
		return errors.New("has characters that a header can't carry: use letters and digits, for example from `openssl rand -hex 32`")
	}
	return nil
}

// parseSource checks the template with its placeholders filled in. A brace that is left then belongs to an
// unknown placeholder.
func parseSource(s string) (string, error) {
	expanded := endpoints.Source{Template: s, Table: &event.TableName{Schema: "schema", Table: "table"}}.Expand(provenance.NewSourceNames("database", "slot"))
	if strings.ContainsAny(expanded, "{}") {
		return "", fmt.Errorf("is %q: its placeholders are {database}, {slot}, {schema} and {table}", s)
	}
	if _, err := url.Parse(expanded); err != nil || !isURIText(expanded) {
		return "", fmt.Errorf("is %q: a CloudEvents source is a URI or a path, with other characters as %%XX", s)
	}
	return s, nil
}

// isURIText reports whether s is printable ASCII without white space and without the characters that a URI
// has to escape; braces are not checked.
func isURIText(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool {
		return r <= ' ' || r >= 0x7f || strings.ContainsRune("\"<>\\^`|", r)
	})
}
