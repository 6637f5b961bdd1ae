package shim

import (
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/site/program"
)

// hintOnStdinRead prints a hint about -it if a task that was submitted from a terminal reads its unconnected standard
// input. To detect the read, it replaces /dev/null with an empty file. Call done after the program has exited.
func (s *shim) hintOnStdinRead(std *streams) (done func()) {
	hasStdin := std.programEnds[0] != nil
	if hasStdin || s.inContainer() || !slices.Contains(s.launch.Spec.Env, program.TerminalNotForwarded) {
		return func() {}
	}
	programEnd, shimEnd, err := emptyInput()
	if err != nil {
		return func() {} // It runs with /dev/null, and without the hint.
	}
	std.programEnds[0] = programEnd
	ended := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		defer shimEnd.Close()
		tick := time.Tick(500 * time.Millisecond)
		for exited := false; !exited; { // Check on every tick, and once more after the exit.
			select {
			case <-ended:
				exited = true
			case <-tick:
			}
			if wasRead(shimEnd) {
				s.log.Printf("the program read its standard input, which is not connected to your terminal; to type into it, use gpupool run -it")
				return
			}
		}
	})
	return func() {
		close(ended)
		wg.Wait()
	}
}
