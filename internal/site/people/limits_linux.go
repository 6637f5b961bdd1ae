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

// LimitsOf reads the limits of a process of a user, by the system's numbers. That it is theirs is
// looked at last: a number may be given to another process at any moment.
func LimitsOf(pid int, uid uint32) (map[int]secrets.Limit, error) {
	if pid <= 0 { // it is in a namespace that cannot be seen from here
		return nil, errors.New("the process that calls cannot be seen by the server: call from outside its container")
	}
	table := proc.Read(pid, "limits")
	if table == "" {
		return nil, fmt.Errorf("process %d, which called, has ended", pid)
	}
	out := map[int]secrets.Limit{}
	for r, line := range slices.Collect(strings.Lines(table))[1:] { // After a heading, the lines are in the order of their numbers.
		now, err1 := amount(line, 26)
		most, err2 := amount(line, 47)
		if err := errors.Join(err1, err2); err != nil {
			return nil, fmt.Errorf("the limits of process %d cannot be read: %w", pid, err)
		}
		out[r] = secrets.Limit{Soft: now, Hard: most}
	}
	if now, known := ownerOf(pid); !known || now != uid {
		return nil, fmt.Errorf("process %d, which called, is not there any more", pid)
	}
	return out, nil
}

// amount reads a limit in a column that is 20 wide.
func amount(line string, at int) (uint64, error) {
	if len(line) < at+20 {
		return 0, fmt.Errorf("%q is too short", line)
	}
	word := strings.TrimSpace(line[at : at+20])
	if word == "unlimited" {
		return unix.RLIM_INFINITY, nil
	}
	return strconv.ParseUint(word, 10, 64)
}

// ownerOf returns the effective UID of a process.
func ownerOf(pid int) (uid uint32, known bool) {
	for line := range strings.Lines(proc.Read(pid, "status")) {
		if f := strings.Fields(line); len(f) > 2 && f[0] == "Uid:" { // real, effective, …
			uid, err := number(f[2])
			return uid, err == nil
		}
	}
	return 0, false
}

// narrow are the limits that a Go program may not live with: they are set last, when it is about
// to become another.
func narrow(resource int) bool {
	return resource == unix.RLIMIT_AS || resource == unix.RLIMIT_DATA || resource == unix.RLIMIT_NPROC
}

// SetLimits gives this process the limits, as root; LastLimits does the rest, as anyone.
func SetLimits(limits map[int]secrets.Limit) error { return set(limits, false) }

// LastLimits sets what SetLimits left out. Nothing can go wrong after it but the next program.
func LastLimits(limits map[int]secrets.Limit) error { return set(limits, true) }

// set sets those that are narrow, or the others. None becomes wider than this process may make it.
func set(limits map[int]secrets.Limit, which bool) error {
	for r, l := range limits { // order: each is of its own
		if narrow(r) != which {
			continue
		}
		err := unix.Setrlimit(r, &unix.Rlimit{Cur: l.Soft, Max: l.Hard})
		var is unix.Rlimit
		if errors.Is(err, unix.EPERM) && unix.Getrlimit(r, &is) == nil {
			err = unix.Setrlimit(r, &unix.Rlimit{Cur: min(l.Soft, is.Max), Max: min(l.Hard, is.Max)})
		}
		if err != nil {
			return fmt.Errorf("limit %d cannot be set: %w", r, err)
		}
	}
	return nil
}
