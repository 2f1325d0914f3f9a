// Package smallfile reads files of secrets, certificates and variables. A wrong path, such as that of a dump or a
// device, can't fill the memory.
package smallfile

import (
	"errors"
	"io"
	"io/fs"
	"os"
)

// Limit is the largest size in bytes. A system's whole CA bundle fits several times.
const Limit = 4 << 20

// ErrTooLarge is the error for a file above Limit.
var ErrTooLarge = errors.New("it is larger than 4 MiB, the limit for variables, secrets and certificates: check the path")

// Read is os.ReadFile up to Limit.
func Read(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }()
	content, err := io.ReadAll(io.LimitReader(file, Limit+1))
	if len(content) > Limit {
		return nil, &fs.PathError{Op: "read", Path: path, Err: ErrTooLarge}
	}
	return content, err
}
