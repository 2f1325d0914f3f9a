package route

import (
	"cmp"
	"hash/fnv"
	"regexp"
	"strconv"
	"strings"
)

// Transform is a stream's subject_transform. The zero value changes no subject.
type Transform struct{ Source, Destination string }

var (
	wildcardCall  = regexp.MustCompile(`^(\$\d+$|\{\{\s*[wW]ildcard\s*\()`)
	partitionCall = regexp.MustCompile(`^\{\{\s*[pP]artition\s*\(\s*([1-9]\d*)(.*)`)
	digits        = regexp.MustCompile(`\d+`)
)

// Apply returns the subject with which a message is stored. At a function other than wildcard and partition, the result ends in ">".
//
// Source: nats-server, server/subject_transform.go.
func (t Transform) Apply(subject string) string {
	source := cmp.Or(t.Source, ">")
	if t.Destination == "" || !matches(source, subject) {
		return subject
	}
	pattern := strings.Split(source, ".")
	tokens := strings.SplitN(subject, ".", len(pattern))
	wildcards := map[string]string{}
	for i, token := range pattern {
		if token == "*" {
			wildcards[strconv.Itoa(len(wildcards)+1)] = tokens[i]
		}
	}
	joinWildcards := func(arguments string) (joined string) {
		for _, number := range digits.FindAllString(arguments, -1) {
			joined += wildcards[number]
		}
		return joined
	}
	result := strings.Split(t.Destination, ".")
	for i, token := range result {
		switch partition := partitionCall.FindStringSubmatch(token); {
		case token == ">":
			result[i] = tokens[len(tokens)-1]
		case wildcardCall.MatchString(token):
			result[i] = joinWildcards(token)
		case partition != nil:
			count, _ := strconv.ParseUint(partition[1], 10, 32) // the server has checked it
			hash := fnv.New32a()
			hash.Write([]byte(cmp.Or(joinWildcards(partition[2]), subject)))
			result[i] = strconv.FormatUint(uint64(hash.Sum32())%count, 10)
		case strings.HasPrefix(token, "{{"):
			return strings.Join(append(result[:i], ">"), ".")
		}
	}
	return strings.Join(result, ".")
}

// ApplyToPattern returns patterns that match every subject with which the messages of a pattern can be stored.
func (t Transform) ApplyToPattern(pattern string) []string {
	source := cmp.Or(t.Source, ">")
	if t.Destination == "" || !Overlaps(source, pattern) {
		return []string{pattern}
	}
	tokens := strings.Split(t.Destination, ".")
	for i, token := range tokens {
		if wildcardCall.MatchString(token) || partitionCall.MatchString(token) {
			tokens[i] = "*"
		} else if strings.HasPrefix(token, "{{") {
			tokens = append(tokens[:i], ">")
			break
		}
	}
	stored := []string{strings.Join(tokens, ".")}
	// The function matches treats the pattern's final ">" as one token, so check that case here.
	isCovered := matches(source, pattern) && (strings.HasSuffix(source, ">") || !strings.HasSuffix(pattern, ">"))
	if !isCovered {
		stored = append(stored, pattern)
	}
	return stored
}
