package people_test

import (
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/site/people"
)

func getLimit(t *testing.T, resource int) secrets.Limit {
	t.Helper()
	var l unix.Rlimit
	if err := unix.Getrlimit(resource, &l); err != nil {
		t.Fatal(err)
	}
	return secrets.Limit{Soft: l.Cur, Hard: l.Max}
}

func TestLimitsOf(t *testing.T) {
	uid := uint32(os.Geteuid())
	limits, err := people.LimitsOf(os.Getpid(), uid)
	for resource := range unix.RLIMIT_RTTIME + 1 {
		if want := getLimit(t, resource); err != nil || limits[resource] != want {
			t.Errorf("resource %d: got %v, %v; want %v", resource, limits[resource], err, want)
		}
	}
	for pid, want := range map[int]string{0: "not visible", 1 << 30: "has exited", os.Getpid(): "changed its user"} {
		if _, err := people.LimitsOf(pid, uid+1); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("pid %d: got %v, want %q", pid, err, want)
		}
	}
}

func TestLimitsAreSetInTwoPhases(t *testing.T) {
	before := map[int]secrets.Limit{}
	lower := map[int]secrets.Limit{}
	for _, resource := range []int{unix.RLIMIT_FSIZE, unix.RLIMIT_AS} {
		before[resource] = getLimit(t, resource)
		lower[resource] = secrets.Limit{Soft: min(before[resource].Soft, 1<<60) - 1, Hard: before[resource].Hard}
	}
	expect := func(err error, early, late map[int]secrets.Limit) {
		t.Helper()
		fileSize, addressSpace := getLimit(t, unix.RLIMIT_FSIZE), getLimit(t, unix.RLIMIT_AS)
		if err != nil || fileSize != early[unix.RLIMIT_FSIZE] || addressSpace != late[unix.RLIMIT_AS] {
			t.Errorf("got file size %v and address space %v: %v", fileSize, addressSpace, err)
		}
	}
	expect(people.SetLimits(lower), lower, before)
	expect(people.SetLateLimits(lower), lower, lower)
	expect(people.SetLateLimits(before), lower, before)
	expect(people.SetLimits(before), before, before)
}

// Not even root may raise the limit on open files above fs.nr_open.
func TestExcessiveLimitIsCapped(t *testing.T) {
	want := getLimit(t, unix.RLIMIT_NOFILE)
	err := people.SetLimits(map[int]secrets.Limit{unix.RLIMIT_NOFILE: {Soft: want.Soft, Hard: unix.RLIM_INFINITY}})
	if got := getLimit(t, unix.RLIMIT_NOFILE); err != nil || got != want {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}
