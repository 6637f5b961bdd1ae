package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"
)

// With STANDIN_SHARED, the stand-ins of one machine take the times of real engines, and share what real ones
// share: each GPU's compute and PCIe link, and the host's memory. The directory has their books.

// Published times. vLLM's source cannot give them.
const (
	transferBase     = 50 * time.Millisecond    // vLLM pull request 58066, llm-d-benchmark pull request 399
	transferPerGiB   = 22500 * time.Microsecond // as above
	firstSleepPerGiB = 400 * time.Millisecond   // as above
	prefillSpeedup   = 390                      // tokens read in the time of one step, in Aegaeon's H800 profiles
	batchCost        = 0.01                     // of a step for each further request, as above

	slicingCost = 1.1  // assumed
	processMiB  = 4096 // assumed
)

// book returns the directory of one of the books, and creates it.
func (e *engine) book(name string) string {
	dir := filepath.Join(e.env.shared, name)
	if err := os.MkdirAll(dir, 0o750); err != nil {
		e.die(err)
	}
	return dir
}

// gpuBooks list the engines that are computing on each of this one's GPUs. They are sorted, as the order of locking.
func (e *engine) gpuBooks() (books []string) {
	for _, device := range visibleDevices()[:e.opts.ranks] {
		books = append(books, e.book("gpu-"+device))
	}
	slices.Sort(books)
	return books
}

// others returns what the other living engines have entered in a book.
func others(book string) (entries []int64) {
	files, _ := os.ReadDir(book) // A book that cannot be read is empty.
	for _, f := range files {
		pid, _ := strconv.Atoi(f.Name())
		if pid != os.Getpid() && syscall.Kill(pid, 0) == nil {
			text, _ := os.ReadFile(filepath.Join(book, f.Name())) //nolint:gosec // its own books
			n, _ := strconv.ParseInt(string(text), 10, 64)
			entries = append(entries, n)
		}
	}
	return entries
}

// enter sets this engine's entry in a book. The amount 0 removes it.
func (e *engine) enter(book string, amount int64) {
	path := filepath.Join(book, strconv.Itoa(os.Getpid()))
	if amount == 0 {
		os.Remove(path) //nolint:errcheck // it may have none
	} else if err := os.WriteFile(path, []byte(strconv.FormatInt(amount, 10)), 0o600); err != nil {
		e.die(err)
	}
}

// noteComputing enters the engine in its GPUs' books while it has work. The caller holds e.mu.
func (e *engine) noteComputing() {
	if computing := e.running > 0 && e.pause == ""; e.env.shared != "" && computing != e.computing {
		e.computing = computing
		for _, book := range e.gpuBooks() {
			e.enter(book, map[bool]int64{true: 1}[computing])
		}
	}
}

// bookHost makes the engine hold so much host memory for each rank, beside its host cache. It ends the engine
// as the OOM killer would if there is not enough.
func (e *engine) bookHost(mib int64) {
	if e.env.shared == "" {
		return
	}
	mib = mib*e.opts.ranks + e.hostCacheMiB
	book, sum := e.book("host"), mib
	e.enter(book, mib)
	for _, held := range others(book) {
		sum += held
	}
	if e.env.hostMiB > 0 && sum > e.env.hostMiB {
		e.die(outOfMemory(fmt.Sprintf("the engines need %d MiB of host memory, and there are %d", sum, e.env.hostMiB)))
	}
}

// transfer takes the time that the weights need to cross the link. The first sleep pins their host copy, which stays.
func (e *engine) transfer(sleeps bool) {
	if e.env.shared == "" {
		time.Sleep(e.env.switchTime / 2)
		return
	}
	takes := transferBase + transferPerGiB*time.Duration(e.size.weights)/1024
	if sleeps && !e.pinned {
		e.pinned, takes = true, firstSleepPerGiB*time.Duration(e.size.weights)/1024
		e.bookHost(processMiB + e.size.weights)
	}
	for _, book := range e.gpuBooks() { // The ranks copy their shards at the same time.
		link, err := os.Open(book)
		if err == nil {
			defer link.Close() //nolint:gocritic // Every link stays locked until the copy ends.
			err = syscall.Flock(int(link.Fd()), syscall.LOCK_EX)
		}
		if err != nil {
			e.die(err)
		}
	}
	time.Sleep(takes)
}

// compute takes the time of a sequence's next token. Its prompt and its tokens so far are read first, and again after
// each sleep, unless they are in the host cache. Steps are timed from the end of the last,
// so that late timers do not add up.
func (e *engine) compute(s *sequence) {
	e.mu.Lock()
	sleeps, steps := e.sleeps, 1+batchCost*float64(e.running-e.waiting-1)
	offloaded := e.offloaded(s)
	e.mu.Unlock()
	if s.next.IsZero() || s.sleeps != sleeps {
		loadMiB := int64(offloaded) * e.model.kvBytesPerToken(e.opts) / mebibyte
		s.next, s.sleeps = time.Now().Add(transferPerGiB*time.Duration(loadMiB)/1024), sleeps
		steps += float64(s.promptTokens+s.tokens-offloaded) / prefillSpeedup
	}
	n := 0
	for _, book := range e.gpuBooks() { // The ranks wait for the slowest at each layer.
		n = max(n, len(others(book)))
	}
	if n > 0 {
		steps *= slicingCost * float64(1+n)
	}
	s.next, s.tokens = s.next.Add(time.Duration(steps*float64(e.env.tokenTime))), s.tokens+1
	time.Sleep(time.Until(s.next))
}
