//go:build !full

package testenv

const fullTier = false
