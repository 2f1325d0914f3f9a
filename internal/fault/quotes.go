package fault

import "strings"

// KeepQuotesRemedy says how to give a variable a value that is itself enclosed in quotes. The relay removes one pair.
func KeepQuotesRemedy(variable, value string) string {
	outer := `"`
	if strings.HasPrefix(value, `"`) {
		outer = `'`
	}
	return "write " + variable + "=" + outer + value + outer + " in the env file, so that the relay gets both pairs of quotes"
}
