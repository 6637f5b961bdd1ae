package config

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/input"
)

// Duration is a time.Duration written as people write it: 30s, 5m, 1h30m.
type Duration time.Duration

func (d Duration) String() string { return work.FormatDuration(time.Duration(d)) }

// UnmarshalText reads a duration.
func (d *Duration) UnmarshalText(b []byte) error {
	x, err := work.ParseDuration(string(b))
	if err != nil || x < 0 {
		return fmt.Errorf("expected a duration such as 30s, 5m or 1h30m, got %q", b)
	}
	*d = Duration(x)
	return nil
}

// PoolTTL is the queue TTL of one pool. Zero inherits queue.ttl, and noTTL means no limit.
type PoolTTL Duration

const noTTL PoolTTL = -1

// UnmarshalText reads a duration, or none.
func (t *PoolTTL) UnmarshalText(b []byte) error {
	if input.MeansNone(string(b)) {
		*t = noTTL
		return nil
	}
	return (*Duration)(t).UnmarshalText(b)
}

// Percent is a fraction from 0 to 1, written as a percentage such as 60%.
type Percent float64

func (p Percent) String() string {
	return strconv.FormatFloat(math.Round(float64(p)*1e6)/1e4, 'f', -1, 64) + "%"
}

// UnmarshalText reads a percentage.
func (p *Percent) UnmarshalText(b []byte) error {
	s, isPercent := strings.CutSuffix(strings.TrimSpace(string(b)), "%")
	f, err := input.ParseNumber(s)
	if err != nil || !isPercent || !(f >= 0 && f <= 100) {
		return fmt.Errorf("expected a percentage such as 60%%, got %q", b)
	}
	*p = Percent(f / 100)
	return nil
}

// Size is an amount of memory in MiB, written 100MiB or 2GiB.
type Size int64

func (s Size) String() string { return work.FormatMiB(int64(s)) }

// UnmarshalText reads a size.
func (s *Size) UnmarshalText(b []byte) error {
	m, err := work.ParseMiB(string(b))
	if err != nil {
		return err
	}
	*s = Size(m)
	return nil
}
