//go:build !linux

package people

import (
	"github.com/gpupool/gpupool/internal/secrets"
)

// LimitsOf reads the limits of a process, where the system lets others do so.
func LimitsOf(int, uint32) (map[int]secrets.Limit, error) { return nil, nil }

// SetLimits gives this process the limits.
func SetLimits(map[int]secrets.Limit) error { return nil }

// LastLimits sets what SetLimits left out.
func LastLimits(map[int]secrets.Limit) error { return nil }
