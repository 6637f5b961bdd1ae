package server

import (
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/storage"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// ThisMachine returns what the event loop needs to tell downtime from a step of the clock. Call it before the journal is
// opened, which may write to it.
func ThisMachine(c *config.Config) loop.Machine {
	var uptime unix.Timespec
	if unix.ClockGettime(unix.CLOCK_MONOTONIC, &uptime) != nil {
		return loop.Machine{}
	}
	readAt := time.Now()
	m := loop.Machine{BootID: proc.BootID(), Uptime: func() time.Duration { return time.Duration(uptime.Nano()) + time.Since(readAt) }}
	if !hasTaskOfBoot(c.DataPath("run"), m.BootID) {
		return m
	}
	if c.Journal.URL == "" {
		m.Downtime = ageOf(c.DataPath(storage.JournalFile))
	} else if age := ageOf(c.DataPath(storage.WatermarkFile)); age > 0 {
		m.MaxDowntime = func() time.Duration { return age + time.Since(readAt) } // It may follow for long before it leads.
	}
	return m
}

func hasTaskOfBoot(runDir, boot string) bool {
	members, _ := os.ReadDir(runDir) // Recovery reports the error.
	for _, member := range members {
		var l protocol.Launch
		if protocol.Dir(filepath.Join(runDir, member.Name())).Read(protocol.FileSpec, &l) == nil && l.BootID != "" && l.BootID == boot {
			return true
		}
	}
	return false
}

// ageOf returns how long ago a file was written, or 0. It goes by the file system's clock, which may not be ours.
func ageOf(file string) time.Duration {
	written, err := os.Stat(file)
	if err != nil {
		return 0
	}
	probe, err := os.CreateTemp(filepath.Dir(file), ".now")
	if err != nil {
		return 0
	}
	defer os.Remove(probe.Name()) //nolint:errcheck // It is empty.
	defer probe.Close()
	now, err := probe.Stat()
	if err != nil {
		return 0
	}
	return now.ModTime().Sub(written.ModTime())
}
