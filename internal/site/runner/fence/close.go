package fence

import (
	"fmt"
	"os"
	"path/filepath"
)

// Close also denies an existing fence the GPUs that its task has lent out, until Open. It does not affect a device that
// is open already. The kernel keeps that state, and both calls can be repeated.
func (g Group) Close(own []Device) error {
	if g.V1 {
		return g.writeRules("devices.deny", own)
	}
	return attachSecondFilter(g.Dir, own)
}

// Open undoes Close.
func (g Group) Open(own []Device) error {
	if g.V1 {
		return g.writeRules("devices.allow", own)
	}
	return detachSecondFilter(g.Dir)
}

func (g Group) writeRules(file string, devices []Device) error {
	rules, err := os.OpenFile(filepath.Join(g.Dir, file), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer rules.Close()
	for _, d := range devices {
		if _, err := fmt.Fprintf(rules, "c %d:%d rwm", d.Major, d.Minor); err != nil {
			return err
		}
	}
	return nil
}
