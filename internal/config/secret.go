package config

import (
	"errors"
	"io/fs"
	"strings"

	"outbox-relay/internal/base/smallfile"
)

// secret returns the present value of something that is never printed. One that is in a file is read at
// each call, so that a rotated password needs no restart. An error never shows the value, and may pass: the
// file may be about to be replaced. A nil secret: none is set. Safe for concurrent use.
type secret = func() (string, error)

// readSecret returns the secret that is in value or in the file that file names; both at once are a fault.
// It is read once to report its faults at the start. Where there is a check, it must pass at each call, and
// white space around the value is dropped.
func readSecret(f *faults, value, file text, check func(string) error) secret {
	given, what := value, ""
	switch {
	case value.given() && file.given():
		f.add(value.name, "and %s are both set: keep one of them", file.name)
		return nil
	case file.given():
		given, what = file, "names a file whose value "
	case !value.given():
		if value.mandatory {
			f.add(value.name, "is not set: set it, or %s%s", file.name, databaseURLHint())
		}
		return nil
	}
	s := func() (string, error) {
		content := value.value
		if file.given() {
			var err error
			if content, err = readLine(file); err != nil {
				return "", err
			}
		}
		if check == nil {
			return content, nil
		}
		if content = strings.TrimSpace(content); content == "" {
			return "", &Fault{given.name, "is only white space: give it a value"}
		}
		if err := check(content); err != nil {
			return "", &Fault{given.name, what + err.Error()}
		}
		return content, nil
	}
	if _, err := s(); err != nil {
		*f = append(*f, err)
	}
	return s
}

// readLine reads the file without the newline that editors and `echo` put at its end.
func readLine(file text) (string, error) {
	content, err := smallfile.Read(file.value)
	if err != nil {
		return "", &Fault{file.name, "names a file that cannot be read: " + reason(err)}
	}
	value := strings.TrimSuffix(strings.TrimSuffix(string(content), "\n"), "\r")
	if value == "" {
		return "", &Fault{file.name, "names a file that is empty: write the value into it"}
	}
	return value, nil
}

// reason returns why a file can't be read, without its path, which may be a secret by mistake.
func reason(err error) string {
	if path, ok := errors.AsType[*fs.PathError](err); ok {
		return path.Err.Error()
	}
	return err.Error()
}
