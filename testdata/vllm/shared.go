package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"
)

// If STANDIN_SHARED (e.env.shared) names a directory, the mock engines of one machine are as slow as real ones, and
// contend for each GPU's compute and PCIe link and for host memory. They coordinate through ledgers: subdirectories in
// which each engine has one file, which is named after its pid and holds a number.
//
//	host/PID        the MiB of host memory that the engine holds
//	gpu-DEVICE/PID  1 while the engine is computing on that GPU
//
// An engine holds an flock on each of its files, which ends with it. Its pid alone could pass to another process or thread.
// An flock on a GPU's ledger stands for the use of its PCIe link.

// The transfer times are from vLLM pull request 58066 and llm-d-benchmark pull request 399. prefillSpeedup and batchCost
// are from Aegaeon's H800 profiles.
const (
	transferBase     = 50 * time.Millisecond    // fixed cost of copying the weights to or from the host
	transferPerGiB   = 22500 * time.Microsecond // further cost for each GiB
	firstSleepPerGiB = 400 * time.Millisecond   // replaces both in the first sleep, which must pin host memory
	prefillSpeedup   = 390                      // tokens that are prefilled in the time of one decode step
	batchCost        = 0.01                     // fraction of a decode step that each further request adds

	slicingCost = 1.1  // assumed overhead factor of time-slicing a GPU
	processMiB  = 4096 // assumed host memory of one rank's process
)

// ledgerDir returns the directory of a ledger, which it creates if necessary.
func (e *engine) ledgerDir(name string) string {
	dir := filepath.Join(e.env.shared, name)
	if err := os.MkdirAll(dir, 0o750); err != nil {
		e.die(err)
	}
	return dir
}

// gpuLedgers returns the ledgers of this engine's GPUs. They are sorted, so that all engines lock them in the same order.
func (e *engine) gpuLedgers() (ledgers []string) {
	for _, device := range visibleDevices()[:e.opts.ranks] {
		ledgers = append(ledgers, e.ledgerDir("gpu-"+device))
	}
	slices.Sort(ledgers)
	return ledgers
}

// otherEntries returns a ledger's entries of the other engines that are still alive.
func otherEntries(ledger string) (entries []int64) {
	files, _ := os.ReadDir(ledger) // A ledger that cannot be read is empty.
	for _, f := range files {
		if f.Name() == strconv.Itoa(os.Getpid()) {
			continue
		}
		if amount := liveEntry(filepath.Join(ledger, f.Name())); amount > 0 {
			entries = append(entries, amount)
		}
	}
	return entries
}

// liveEntry returns the amount in a ledger's file, or 0 if its engine has exited.
func liveEntry(path string) int64 {
	f, err := os.Open(path)
	if err != nil {
		return 0
	}
	defer f.Close()
	if syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB) == nil {
		return 0
	}
	var amount int64
	fmt.Fscan(f, &amount) //nolint:errcheck // A new file is empty at first.
	return amount
}

// setEntry sets this engine's entry in a ledger. The amount has a fixed width, so that one write replaces it.
func (e *engine) setEntry(ledger string, amount int64) {
	known, _ := e.entries.Load(ledger)
	f, isOpen := known.(*os.File)
	var err error
	if !isOpen {
		if f, err = os.Create(filepath.Join(ledger, strconv.Itoa(os.Getpid()))); err == nil {
			e.entries.Store(ledger, f)
			err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX)
		}
	}
	if err == nil {
		_, err = f.WriteAt(fmt.Appendf(nil, "%19d", amount), 0)
	}
	if err != nil {
		e.die(err)
	}
}

// noteComputing keeps the engine listed in its GPUs' ledgers while it is awake and has requests. The caller holds e.mu.
func (e *engine) noteComputing() {
	computing := e.running > 0 && e.pause == ""
	if e.env.shared == "" || computing == e.computing {
		return
	}
	e.computing = computing
	var entry int64
	if computing {
		entry = 1
	}
	for _, ledger := range e.gpuLedgers() {
		e.setEntry(ledger, entry)
	}
}

// reserveHostMemory sets the engine's host memory to mib for each rank, plus its offloaded KV cache. If all engines
// together then exceed the host's memory, this one exits as if it were OOM-killed.
func (e *engine) reserveHostMemory(mib int64) {
	if e.env.shared == "" {
		return
	}
	mib = mib*e.opts.ranks + e.hostCacheMiB
	if envEnabled("STANDIN_RESIDENT") {
		e.showResident(mib)
	}
	ledger := e.ledgerDir("host")
	sum := mib
	e.setEntry(ledger, mib)
	for _, held := range otherEntries(ledger) {
		sum += held
	}
	if e.env.hostMiB > 0 && sum > e.env.hostMiB {
		e.die(outOfMemory(fmt.Sprintf("the engines need %d MiB of host memory, and there are %d", sum, e.env.hostMiB)))
	}
}

// showResident makes /proc show about mib of resident memory, which is where gpupool measures it. RssShmem counts every
// mapping of a page, so one small file is mapped many times, and only the page tables take memory.
func (e *engine) showResident(mib int64) {
	const fileMiB = 4
	f, err := os.CreateTemp("/dev/shm", "standin")
	if err != nil {
		e.die(err)
	}
	defer f.Close()
	err = errors.Join(os.Remove(f.Name()), f.Truncate(fileMiB*mebibyte))
	for err == nil && int64(len(e.resident)) < mib/fileMiB {
		var mapping []byte
		mapping, err = syscall.Mmap(int(f.Fd()), 0, fileMiB*mebibyte, syscall.PROT_READ, syscall.MAP_SHARED|syscall.MAP_POPULATE)
		e.resident = append(e.resident, mapping)
	}
	for last := len(e.resident) - 1; err == nil && int64(last) >= mib/fileMiB; last-- {
		err, e.resident = syscall.Munmap(e.resident[last]), e.resident[:last]
	}
	if err != nil {
		e.die(err)
	}
}

// transfer blocks for as long as the weights need to cross the PCIe link: to the host for a sleep, or back for a wake.
// The first sleep also allocates pinned host memory for them, which the engine keeps.
func (e *engine) transfer(toHost bool) {
	if e.env.shared == "" {
		time.Sleep(e.env.switchTime / 2)
		return
	}
	duration := transferBase + transferPerGiB*time.Duration(e.size.weights)/1024
	if toHost && !e.pinned {
		e.pinned = true
		duration = firstSleepPerGiB * time.Duration(e.size.weights) / 1024
		e.reserveHostMemory(processMiB + e.size.weights)
	}
	e.occupy(e.gpuLedgers(), duration) // The ranks copy their shards at the same time.
}

// readFromDisk blocks for as long as a reload reads. The engines of one machine are assumed to share one disk.
func (e *engine) readFromDisk() {
	var disk []string
	if e.env.shared != "" {
		disk = append(disk, e.ledgerDir("disk"))
	}
	e.occupy(disk, e.env.reloadPerGiB*time.Duration(e.size.weights*e.opts.ranks)/1024)
}

// occupy waits for the links that the ledgers stand for, and holds them for a time.
func (e *engine) occupy(ledgers []string, duration time.Duration) {
	for _, ledger := range ledgers {
		link, err := os.Open(ledger)
		if err == nil {
			defer link.Close() //nolint:gocritic // Every link stays locked until the copy ends.
			err = syscall.Flock(int(link.Fd()), syscall.LOCK_EX)
		}
		if err != nil {
			e.die(err)
		}
	}
	time.Sleep(duration)
}

// compute blocks until a sequence's next token is due. The cost is counted in decode steps, and grows with the batch
// size and with the other engines on the same GPUs. The first token, and the first after each sleep, also pays for a
// prefill of all tokens that cannot be loaded from the host cache. Each deadline is based on the previous one, so that
// timer delays do not add up.
func (e *engine) compute(s *sequence) {
	e.mu.Lock()
	sleeps := e.sleeps
	batchSize := e.running - e.waiting
	steps := 1 + batchCost*float64(batchSize-1)
	offloaded := e.offloaded(s)
	e.mu.Unlock()
	needsPrefill := s.next.IsZero() || s.sleeps != sleeps
	if needsPrefill {
		loadMiB := int64(offloaded) * e.model.kvBytesPerToken(e.opts) / mebibyte
		s.next = time.Now().Add(transferPerGiB * time.Duration(loadMiB) / 1024)
		s.sleeps = sleeps
		steps += float64(s.promptTokens+s.tokens-offloaded) / prefillSpeedup
	}
	otherEngines := 0
	for _, ledger := range e.gpuLedgers() { // The busiest GPU counts, because the ranks synchronize at each layer.
		otherEngines = max(otherEngines, len(otherEntries(ledger)))
	}
	if otherEngines > 0 {
		steps *= slicingCost * float64(1+otherEngines)
	}
	s.next = s.next.Add(time.Duration(steps * float64(e.env.tokenTime)))
	s.tokens++
	time.Sleep(time.Until(s.next))
}
