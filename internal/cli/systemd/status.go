package systemd

import (
	"context"
	"errors"
	"io/fs"
	"os"
)

// Status is the state of the service.
type Status struct {
	Systemd    bool   `json:"systemd"`   // systemd runs this machine
	Installed  bool   `json:"installed"` // the unit file exists
	UpToDate   bool   `json:"current"`   // the unit file matches what Install would write
	Enabled    string `json:"enabled"`   // as systemctl is-enabled prints it
	Active     string `json:"active"`    // as systemctl is-active prints it
	StatusText string `json:"says"`      // the server's status text
}

// Status compares the installed service with u. It changes nothing.
func (i Installer) Status(ctx context.Context, u Unit) (Status, error) {
	want, err := u.Text()
	if err != nil {
		return Status{}, err
	}
	s := Status{Systemd: i.Booted(), Enabled: i.state(ctx, "is-enabled"), Active: i.state(ctx, "is-active")}
	installed, err := os.ReadFile(i.path(UnitFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return s, err
	}
	s.Installed, s.UpToDate = err == nil, string(installed) == want
	if s.Systemd && i.Systemctl != nil {
		s.StatusText, _ = i.Systemctl(ctx, "show", "--property=StatusText", "--value", Name) // empty without the unit
	}
	return s, nil
}
