package work

import "time"

// Want is a command to a site: the desired state of one member's slices, or of a program that runs on them.
// Commands are idempotent, because they are repeated after a lost reply or a restart.
type Want struct {
	Do   Do
	Site string // the site of Host
	Host string

	// Owner identifies the slices. For a program it is the owner at its start, even if it has been resumed on
	// other slices since.
	Owner Owner
	// Program distinguishes the programs of one owner. The task's main program is 0.
	Program int
	// Revision increases with each command. A site rejects one that is older than the newest it has seen for the
	// same slices or program.
	Revision uint64

	Tenant string   // carve, resize
	Slices []Slice  // carve, resize; informational for start
	GPUIDs []string // the UUID of each slice's GPU
	Turns  bool     // carve, resize: use time-slicing even if the host has MPS
	User   *User    // carve, resize: the user that may open the devices; nil means the tenant's default user

	// On identifies the slices that the program uses, which must not be freed while it runs. It is zero for a
	// suspended program.
	On Owner

	Spec    *Spec    // start; read-only
	Env     []string // start: added to Spec.Env
	Array   TaskID   // start: the first task of its array; 0 = none
	Index   int      // start: in its array
	Hosts   []string // start: the hosts of all members of a gang, by rank; nil for a single member
	Devices []string // start, resume: the device of each slice
	Was     []string // resume: the GPUs on which it was suspended, in the same order; nil if unchanged

	// MemoryShare is, for start, the member's share of its host's memory in MiB, by its share of the host's
	// GPUs. It is no limit, but a member above it is the first to suffer when the host runs short. It is 0
	// if the task names its memory.
	MemoryShare int64

	Grace  time.Duration // stop: the time until SIGKILL
	Signal string        // stop: the first signal; default TERM
}

// Do is the action of a command.
type Do string

// The actions on slices.
const (
	Carve  Do = "carve"  // create all of them or none; freed slices are never recreated
	Resize Do = "resize" // resize them in place
	Free   Do = "free"   // destroy them
)

// The actions on programs.
const (
	Start   Do = "start"   // start it, at most once
	Watch   Do = "watch"   // only report its exit
	Suspend Do = "suspend" // freeze it, and move its GPU memory to host memory
	Resume  Do = "resume"  // resume it on Want.Devices
	Stop    Do = "stop"    // terminate it, and report its exit
)

// OfSlices reports whether the action applies to slices rather than to a program.
func (d Do) OfSlices() bool { return d == Carve || d == Resize || d == Free }
