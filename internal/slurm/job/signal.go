package job

import (
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/slurm/console"
)

// SignalTarget selects which of a job's processes receive a signal.
type SignalTarget string

// The targets of scancel and of --signal.
const (
	ToSteps SignalTarget = "steps" // what srun started
	ToShell SignalTarget = "shell" // only the batch shell
	ToAll   SignalTarget = "all"
)

// ParseSignal reads a number, or a name with or without SIG.
func ParseSignal(text string) (syscall.Signal, bool) {
	if n, err := strconv.Atoi(text); err == nil {
		return syscall.Signal(n), n > 0 && n <= 64
	}
	sig := unix.SignalNum("SIG" + strings.TrimPrefix(strings.ToUpper(text), "SIG"))
	return sig, sig != 0
}

// TimeSignal is the value of --signal: a warning before the time limit.
type TimeSignal struct {
	Signal syscall.Signal
	To     SignalTarget
	Lead   time.Duration // how long before the limit
}

// ParseTimeSignal reads [B:]SIGNAL[@SECONDS].
func ParseTimeSignal(text string) (TimeSignal, error) {
	s := TimeSignal{To: ToSteps, Lead: time.Minute}
	flags, rest, flagged := strings.Cut(strings.ToUpper(text), ":")
	if !flagged {
		flags, rest = "", flags
	}
	if strings.Contains(flags, "B") {
		s.To = ToShell
	}
	name, seconds, timed := strings.Cut(rest, "@")
	n, err := strconv.ParseUint(seconds, 10, 16)
	if timed {
		s.Lead = time.Duration(n) * time.Second
	}
	var ok bool
	s.Signal, ok = ParseSignal(name)
	badSeconds := timed && err != nil
	badFlags := strings.Trim(flags, "BR") != "" // Slurm's flag R, for reservations, is accepted and ignored.
	if !ok || badSeconds || badFlags {
		return s, console.BadOption("Invalid --signal specification %q: expected [B:]SIGNAL[@SECONDS], such as USR1@90", text)
	}
	return s, nil
}
