//go:build cgo && linux

package nvidia

// Built reports whether this binary contains the NVML helper.
const Built = true
