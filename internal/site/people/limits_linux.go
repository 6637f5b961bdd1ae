package people

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/site/proc"
)

// LimitsOf returns the resource limits of a process, by RLIMIT number. It fails unless the process belongs to uid.
// That is checked after the read, because the pid may be reused at any moment.
func LimitsOf(pid int, uid uint32) (map[int]secrets.Limit, error) {
	if pid <= 0 { // The caller is in a pid namespace that the server cannot see.
		return nil, errors.New("the calling process is not visible to the server: call from outside its container")
	}
	table := proc.Read(pid, "limits")
	if table == "" {
		return nil, fmt.Errorf("the calling process %d has exited", pid)
	}
	out := map[int]secrets.Limit{}
	for r, line := range slices.Collect(strings.Lines(table))[1:] { // After the heading, line N describes RLIMIT number N.
		const softOffset, hardOffset = 26, 47
		soft, err1 := parseLimit(line, softOffset)
		hard, err2 := parseLimit(line, hardOffset)
		if err := errors.Join(err1, err2); err != nil {
			return nil, fmt.Errorf("the limits of process %d cannot be read: %w", pid, err)
		}
		out[r] = secrets.Limit{Soft: soft, Hard: hard}
	}
	if owner, known := ownerOf(pid); !known || owner != uid {
		return nil, fmt.Errorf("the calling process %d has exited or changed its user", pid)
	}
	return out, nil
}

// parseLimit parses the 20-character column of /proc/PID/limits that starts at offset.
func parseLimit(line string, offset int) (uint64, error) {
	if len(line) < offset+20 {
		return 0, fmt.Errorf("%q is too short", line)
	}
	word := strings.TrimSpace(line[offset : offset+20])
	if word == "unlimited" {
		return unix.RLIM_INFINITY, nil
	}
	return strconv.ParseUint(word, 10, 64)
}

// ownerOf returns the effective UID of a process.
func ownerOf(pid int) (uid uint32, known bool) {
	for line := range strings.Lines(proc.Read(pid, "status")) {
		if f := strings.Fields(line); len(f) > 2 && f[0] == "Uid:" { // real, effective, …
			uid, err := parseID(f[2])
			return uid, err == nil
		}
	}
	return 0, false
}

// breaksGoRuntime reports whether a low limit on a resource could crash a Go program.
func breaksGoRuntime(resource int) bool {
	return resource == unix.RLIMIT_AS || resource == unix.RLIMIT_DATA || resource == unix.RLIMIT_NPROC
}

// SetLimits applies the limits that are safe for the Go runtime. Call it before dropping privileges, because only
// root can raise a hard limit.
func SetLimits(limits map[int]secrets.Limit) error { return applyLimits(limits, false) }

// SetLateLimits applies the limits that SetLimits skips. Call it immediately before exec.
func SetLateLimits(limits map[int]secrets.Limit) error { return applyLimits(limits, true) }

// applyLimits sets the limits that could crash the Go runtime if late is true, and all the others if it is false.
// A limit that this process may not raise is capped at the current hard limit.
func applyLimits(limits map[int]secrets.Limit, late bool) error {
	for r, l := range limits {
		if breaksGoRuntime(r) != late {
			continue
		}
		err := unix.Setrlimit(r, &unix.Rlimit{Cur: l.Soft, Max: l.Hard})
		var current unix.Rlimit
		if errors.Is(err, unix.EPERM) && unix.Getrlimit(r, &current) == nil {
			err = unix.Setrlimit(r, &unix.Rlimit{Cur: min(l.Soft, current.Max), Max: min(l.Hard, current.Max)})
		}
		if err != nil {
			return fmt.Errorf("limit %d cannot be set: %w", r, err)
		}
	}
	return nil
}
