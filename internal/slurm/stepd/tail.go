package stepd

import (
	"io"
	"os"
	"time"
)

// tailInterval is how often a job's output files are checked for more.
const tailInterval = 200 * time.Millisecond

// tail copies what is appended to a job's output file to the task's log, for gpupool logs and the web UI. The job writes
// to the file itself, as under Slurm: a pipe would change its buffering, and would break if the supervisor were killed.
// It returns a function that copies the rest and stops. Only a regular file can be read back.
func tail(log io.Writer, output *os.File) (finish func()) {
	info, err := output.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return func() {}
	}
	reader, err := os.Open(output.Name())
	if err != nil {
		return func() {}
	}
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		defer reader.Close()
		ticker := time.NewTicker(tailInterval)
		defer ticker.Stop()
		for offset := info.Size(); ; {
			select {
			case <-ticker.C:
				offset = copyFrom(log, reader, offset)
			case <-stop:
				copyFrom(log, reader, offset)
				return
			}
		}
	}()
	return func() {
		close(stop)
		<-stopped
	}
}

// copyFrom copies a file from offset to its present end, and returns that end. It starts over if the file was truncated.
func copyFrom(log io.Writer, file *os.File, offset int64) int64 {
	info, err := file.Stat()
	if err != nil {
		return offset
	}
	if info.Size() < offset {
		offset = 0
	}
	_, _ = io.Copy(log, io.NewSectionReader(file, offset, info.Size()-offset)) // A log that fails must not stop the job.
	return info.Size()
}

func sameFile(a, b *os.File) bool {
	x, errA := a.Stat()
	y, errB := b.Stat()
	return errA == nil && errB == nil && os.SameFile(x, y)
}
