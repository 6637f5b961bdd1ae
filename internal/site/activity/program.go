package activity

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/site/freeze"
	"github.com/gpupool/gpupool/internal/site/proc"
)

const (
	longestRequest = 30 * time.Minute // for which an unanswered request counts as use; some messages get no answer
	tabPeriod      = 12 * time.Second // for which a browser's request counts as use, so that its polls are learned before it is parked
	thawedEvery    = 50 * time.Millisecond
	thawedLinger   = 150 * time.Millisecond // of quiet, after which a thawed process has finished
	blockedAfter   = 2 * time.Second        // of quiet, after which a thawed process that owes an answer needs its GPU
)

// program is the state of one watched program.
type program struct {
	Target
	moving atomic.Bool // it is being suspended, resumed or stopped, and must be left alone
	remote atomic.Bool // it does not run on this machine

	mu       sync.Mutex // held during a look, and while processes are thawed
	root     int
	file     string
	pids     []int
	holders  map[uint32][]int
	traffic  traffic
	polls    polls
	cpu      cpuMeter
	typed    time.Time
	browsed  time.Time     // when a browser last sent what is not known to be a poll
	inputs   map[input]int // what waited at each at the last look
	looked   time.Time     // zero before the first look
	parkedAt time.Time     // zero while it runs
	waiting  string        // what waits for it to be woken
	reported time.Time     // when that was last reported
	failed   bool          // its sockets could not be read, which has been logged
}

// input is a Unix socket, or the standard input of a process.
type input struct {
	inode uint32
	pid   int
}

// locate finds the program once it runs.
func (p *program) locate() bool {
	if p.root == 0 {
		p.root, p.file = p.Locate()
		p.remote.Store(p.root < 0)
	}
	return p.root > 0
}

// scan lists the program's processes and their sockets, and reports whether there are any.
func (p *program) scan() bool {
	p.pids = proc.Descendants(p.root)
	p.holders = proc.SocketHolders(p.pids)
	return len(p.pids) > 0
}

// forget drops all that was learned. A request that keeps the GPU busy is no poll, however regular it is.
func (p *program) forget() {
	p.traffic, p.polls, p.cpu, p.looked = traffic{}, nil, nil, time.Time{}
}

// inUse looks at a running program, and reports whether it was used since the last look.
func (p *program) inUse(now time.Time, s *sockets) bool {
	used, first := p.cpu.computes(now, p.pids), p.looked.IsZero()
	p.looked = now
	for _, pid := range p.pids {
		if at := lastKeystroke(pid); at.After(p.typed) {
			p.typed, used = at, true
		}
	}
	for _, r := range p.traffic.update(now, s.tcp, p.holders, false) {
		use := !first && p.polls.isUse(now, r)
		if !use {
			r.on.unanswered = time.Time{}
		}
		if use && r.size >= browserSize {
			p.browsed = now
		}
		used = used || use
		p.polls.record(now, r, false)
	}
	return !first && used || now.Sub(p.browsed) < tabPeriod || p.traffic.unansweredSince(now.Add(-longestRequest))
}

// arrivals looks at a parked program. It returns the processes that have polls to answer, or sets p.waiting.
func (p *program) arrivals(now time.Time, s *sockets) (polled []int) {
	p.looked = now
	for _, r := range p.traffic.update(now, s.tcp, p.holders, true) {
		background := p.polls.isPoll(now, r) || p.polls.adopt(now, p.parkedAt, r) ||
			p.polls.fromTab(now, r) && !slices.ContainsFunc(r.holders, usesCUDA)
		p.polls.record(now, r, !background)
		if !background {
			p.waiting = fmt.Sprintf("a request to port %d", r.port)
			continue
		}
		polled = append(polled, r.holders...)
		if r.pending && !r.pong && r.size < requestSize && slices.ContainsFunc(r.holders, usesCUDA) { // However short, it may block.
			r.on.unanswered = now
		}
	}
	if what := p.newInput(s); what != "" {
		p.waiting = what
	}
	return polled
}

func usesCUDA(pid int) bool { return proc.Maps(pid, "/libcuda.so") }

// newInput says what has arrived since the last look, other than by TCP; "" if nothing has.
func (p *program) newInput(s *sockets) (what string) {
	before := p.inputs
	p.inputs = map[input]int{}
	note := func(in input, n int, name string) {
		p.inputs[in] = n
		if n > before[in] {
			what = name
		}
	}
	for inode, pids := range p.holders { // order: any reason will do
		if n := s.unix[inode]; n > 0 && proc.Stopped(pids[0]) {
			note(input{inode: inode}, n, "a request to a Unix socket")
		}
	}
	for _, pid := range p.pids {
		if n := unreadInput(pid); n > 0 && proc.Stopped(pid) {
			note(input{pid: pid}, n, "input")
		}
	}
	return what
}

// answerPolls thaws the processes that were polled until they have answered, and freezes them again. The GPUs stay
// lent, and CUDA calls block meanwhile. If a poll turns out to be work, it sets p.waiting.
func (p *program) answerPolls(ctx context.Context, polled []int) {
	defer p.freeze(ctx)
	began := p.looked
	quietSince := began
	frozen := map[int]bool{}
	for _, pid := range p.pids {
		frozen[pid] = true
	}
	var cpu cpuMeter
	cpu.computes(began, p.pids)
	for p.waiting == "" && !p.moving.Load() && ctx.Err() == nil {
		for _, pid := range polled {
			delete(frozen, pid)
		}
		proc.Signal(syscall.SIGCONT, polled...)
		time.Sleep(thawedEvery)
		if !p.scan() {
			return
		}
		s, err := readSockets(p.root, true)
		if err != nil {
			return
		}
		now := time.Now()
		polled = p.arrivals(now, s)
		if len(polled) > 0 || slices.ContainsFunc(p.pids, func(pid int) bool { return !frozen[pid] && proc.Working(pid) }) {
			quietSince = now
		}
		switch quiet := now.Sub(quietSince); {
		case cpu.computes(now, p.pids):
			p.waiting = "a request that keeps its CPU busy"
		case quiet >= thawedLinger && !p.traffic.unansweredSince(began):
			return
		case quiet >= blockedAfter:
			p.waiting = "a request that it cannot answer without its GPUs"
		}
	}
}

// freeze stops whatever runs of a parked program. If that fails, the program must get its GPUs back.
func (p *program) freeze(ctx context.Context) {
	all := freeze.Processes{List: func() []int { return proc.Descendants(p.root) }}
	if err := all.Stop(context.WithoutCancel(ctx)); err != nil && !errors.Is(err, freeze.ErrNone) {
		p.waiting = "a process that cannot be suspended"
	}
	p.scan()
}

// resumed notes that the program runs.
func (p *program) resumed() {
	if p.locate() {
		os.Remove(p.file) //nolint:errcheck // there is none if it was not parked
	}
	if p.waiting != "" {
		p.polls.postpone(time.Since(p.looked))
	}
	p.parkedAt, p.waiting, p.reported, p.cpu = time.Time{}, "", time.Time{}, nil
}

// saved is the content of a program's file, which exists while the program is parked.
type saved struct {
	At    time.Time `json:"at"`
	Polls polls     `json:"polls"`
}

func (p *program) save() error {
	b, err := json.Marshal(saved{p.parkedAt, p.polls})
	if err != nil {
		return err
	}
	return os.WriteFile(p.file, b, 0o600)
}

// restore takes over a program that an earlier server was parking or had parked. That server may have ended while a
// process was thawed.
func (p *program) restore(ctx context.Context, now time.Time) {
	b, err := os.ReadFile(p.file)
	running := func(pid int) bool { return !proc.Stopped(pid) }
	if !p.scan() || errors.Is(err, fs.ErrNotExist) && slices.ContainsFunc(p.pids, running) {
		return
	}
	var s saved
	if json.Unmarshal(b, &s) == nil && !slices.Contains(s.Polls, nil) { // Otherwise the polls are learned again.
		p.polls = s.Polls
		p.polls.postpone(now.Sub(s.At))
	}
	p.parkedAt = now
	p.freeze(ctx)
	if s, err := readSockets(p.root, true); err == nil {
		p.traffic.skipRead(now, s.tcp, p.holders)
	}
}
