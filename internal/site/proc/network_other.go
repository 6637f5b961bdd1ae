//go:build !linux

package proc

// InNetwork calls f, because only Linux has network namespaces.
func InNetwork(_ int, _ string, f func() error) error { return f() }
