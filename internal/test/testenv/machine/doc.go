// Package machine has the parts of the host that tests, benchmarks and tools use: the environment, file locks,
// the go command, network namespaces and /proc.
package machine
