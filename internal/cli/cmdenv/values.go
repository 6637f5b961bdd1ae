package cmdenv

import (
	"cmp"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/input"
	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// NormalizeFlags makes the flags of c and its subcommands accept common spellings, such as 20gb, 90min, HIGH and
// H100:2, and rewrites them to the one that the API takes. Unrecognized values are left for the flag's own
// validation.
func NormalizeFlags(c *cobra.Command) {
	c.Flags().VisitAll(func(f *pflag.Flag) {
		if _, done := f.Value.(normalizedFlag); done {
			return
		}
		if normalize := normalizerOf(f); normalize != nil {
			f.Value = normalizedFlag{f.Value, normalize}
			if f.DefValue == "0s" {
				f.DefValue = "0" // pflag hides a default of "0s" only for its own duration type
			}
		}
	})
	for _, sub := range c.Commands() {
		NormalizeFlags(sub)
	}
}

// RefusesPlus annotates a flag that replaces a TTL. Its user would expect +1h to add.
const RefusesPlus = "refuses-plus"

// ttlWithoutPlus leaves a value with a + as it is, which the API refuses.
func ttlWithoutPlus(text string) string {
	if strings.HasPrefix(text, "+") {
		return text
	}
	return apiTTL(text)
}

type normalizedFlag struct {
	pflag.Value
	normalize func(string) string
}

// Set implements pflag.Value.
func (f normalizedFlag) Set(text string) error { return f.Value.Set(f.normalize(text)) }

// normalizerOf returns the function that normalizes f's values, or nil. It selects by the flag's type and name, because
// a flag name has the same meaning in every command.
func normalizerOf(f *pflag.Flag) func(string) string {
	switch f.Value.Type() {
	case "duration":
		return goDuration
	case "float64":
		return goNumber
	case "string": // selected by name below
	default:
		return nil
	}
	switch f.Name {
	case "priority", "class", "isolation", "signal", "network", "on-resize":
		return func(s string) string { return strings.ToLower(strings.TrimSpace(s)) }
	case "on-idle":
		return idleActionSynonym
	case "resize-signal":
		return func(s string) string { return strings.TrimPrefix(strings.ToUpper(s), "SIG") }
	case "gpus", "min", "max":
		return work.NormalizeGPUs
	case "memory", "gpu-memory":
		return work.NormalizeSize
	case "grace", "estimate", "checkpoint-every", "for", "first-token", "next-token":
		return APIDuration
	case "ttl":
		if f.Annotations[RefusesPlus] != nil {
			return ttlWithoutPlus
		}
		return apiTTL
	case "lease-ttl":
		return singleUnitDuration
	case "array":
		return apiArray
	}
	return nil
}

// goDuration rewrites a duration for time.ParseDuration, which does not know days: 2d becomes 48h0m0s.
func goDuration(s string) string {
	if d, err := work.ParseDuration(s); err == nil {
		return d.String()
	}
	return s
}

func goNumber(s string) string {
	if f, err := input.ParseNumber(s); err == nil {
		return strconv.FormatFloat(f, 'g', -1, 64)
	}
	return s
}

// plainDuration matches durations that the API takes. They are sent unchanged, so that a request
// repeated with its idempotency key has the same body in every release.
var plainDuration = lazyregexp.New(`^0$|^(\d{1,3}d)?(\d{1,5}(\.\d{1,3})?(ms|s|m|h)){0,4}$`)

// APIDuration rewrites a duration for the API, unless the API takes it as it is.
func APIDuration(s string) string {
	if d, err := work.ParseDuration(s); err == nil && !plainDuration().MatchString(s) {
		return work.FormatDuration(d)
	}
	return s
}

func apiTTL(s string) string {
	if input.MeansNone(s) {
		return "none"
	}
	return APIDuration(s)
}

var singleUnit = lazyregexp.New(`^[1-9]\d{0,4}[smh]$`)

// singleUnitDuration rewrites a duration in the largest of h, m and s that divides it: 1h30m becomes 90m.
func singleUnitDuration(s string) string {
	d, err := work.ParseDuration(s)
	switch {
	case err != nil || singleUnit().MatchString(s) || d%time.Second != 0:
		return s
	case d%time.Hour == 0:
		return strconv.Itoa(int(d.Hours())) + "h"
	case d%time.Minute == 0:
		return strconv.Itoa(int(d.Minutes())) + "m"
	}
	return strconv.Itoa(int(d.Seconds())) + "s"
}

// apiArray rewrites a list of array indices, such as "1, 3, 5", in its canonical form.
func apiArray(s string) string {
	if a, err := work.ParseArray(s); err == nil && strings.ContainsAny(s, ", ") {
		return a.String()
	}
	return s
}

// IsUnlimited reports whether a word means that there is no limit.
func IsUnlimited(text string) bool {
	return text == "0" || input.MeansNone(text)
}

// idleActionSynonym translates the values of --on-idle.
func idleActionSynonym(action string) string {
	action = strings.ToLower(strings.TrimSpace(action))
	return cmp.Or(map[string]string{"preempt": "yield", "requeue": "yield", "suspend": "park"}[action], action)
}
