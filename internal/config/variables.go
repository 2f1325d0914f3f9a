package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
)

// Variable is one row of the table of variables, as `outbox-relay help variables` and the documentation have it.
type Variable struct {
	Name    string // with the prefix OUTBOX_
	Default string // empty: there is none; "required": one must be set
	Meaning string // for people, in one line
	Group   string // what it is about: the heading in help
	Main    bool   // most users set it, or look at it first
}

// Variables lists every variable that Load reads, in the order of the table.
func Variables() []Variable {
	variables, _ := describe()
	return variables
}

// Usage returns the table of variables as aligned text: first those that most users need, then the others
// by group.
func Usage() string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	var groups []string
	lines := make(map[string]string)
	for _, v := range Variables() {
		group := v.Group
		if v.Main {
			group = "Most used"
		}
		if lines[group] == "" {
			groups = append(groups, group)
		}
		lines[group] += fmt.Sprintf("  %s\t%s\t%s\n", v.Name, v.Default, v.Meaning)
	}
	for _, group := range groups {
		fmt.Fprintf(w, "%s:\t\t\n%s", group, lines[group])
	}
	w.Flush() // a strings.Builder takes everything
	return b.String()
}

// serviceLink matches the variables that Kubernetes sets in each container for a Service named outbox or
// outbox-…, whether anybody wants them or not. They have our prefix and are no typing errors.
var serviceLink = regexp.MustCompile(`^OUTBOX_([A-Z0-9_]+_)?(SERVICE_HOST|SERVICE_PORT(_[A-Z0-9_]+)?|PORT_[0-9]+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)$`)

// unknown finds the variables with our prefix that Load does not read: a misspelt one would otherwise leave
// its default in force, without a sign. Values are never printed.
func unknown(environ []string, known []Variable) faults {
	var found faults
	for _, entry := range slices.Sorted(slices.Values(environ)) {
		name, value, _ := strings.Cut(entry, "=")
		switch {
		case !strings.HasPrefix(name, prefix+"_"):
		case slices.ContainsFunc(known, func(v Variable) bool { return v.Name == name }):
		case isServiceLink(name, value):
		default:
			found.add(name, "is not known: %s", suggestion(name, known))
		}
	}
	return found
}

// isServiceLink also knows OUTBOX_PORT and its like, whose value is an address such as tcp://10.0.0.1:80.
// The name alone could be a typing error.
func isServiceLink(name, value string) bool {
	return serviceLink.MatchString(name) || strings.HasSuffix(name, "_PORT") && strings.Contains(value, "://")
}

// suggestion names the variable that was probably meant, or says what else to do about an unknown one.
func suggestion(name string, known []Variable) string {
	var names []string
	for _, v := range known {
		names = append(names, strings.TrimPrefix(v.Name, prefix+"_"))
	}
	// An application with an outbox has variables with our prefix, too, so only a close misspelling counts.
	typed := strings.TrimPrefix(strings.ToUpper(name), prefix+"_")
	if nearest := findWithin(typed, names, 1+min(1, len(typed)/8)); nearest != "" {
		return "did you mean " + prefix + "_" + nearest
	}
	return "if this variable is your application's, give the relay its own env file; otherwise see `outbox-relay help variables`"
}
