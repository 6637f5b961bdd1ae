//go:build !linux

package people

import (
	"github.com/gpupool/gpupool/internal/secrets"
)

// LimitsOf returns no limits, because only Linux exposes the limits of another process.
func LimitsOf(int, uint32) (map[int]secrets.Limit, error) { return nil, nil }

// SetLimits does nothing on this system.
func SetLimits(map[int]secrets.Limit) error { return nil }

// SetLateLimits does nothing on this system.
func SetLateLimits(map[int]secrets.Limit) error { return nil }
