package datadir

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// Server says where the server that uses the folder listens. It has the file locked for as
// long as it does.
type Server struct {
	URL  string `json:"url"`
	PID  int    `json:"pid"`
	Host string `json:"host"` // machines may share a home folder, and not what listens at 127.0.0.1

	Socket string `json:"socket,omitempty"` // where the users of this machine reach it
	CA     string `json:"ca,omitempty"`     // file with the certificate that is served at URL
	Name   string `json:"name,omitempty"`   // that it is made for

	Runs bool `json:"-"` // it still listens, on this machine
}

// Tell writes down where this server is. It counts until the file that is returned is closed,
// or the process ends. It does not use fsutil, because the file must be locked before it has its name.
func Tell(data string, s Server) (*os.File, error) {
	f, err := os.CreateTemp(data, "."+ServerFile+"-*") // mode 0600
	if err != nil {
		return nil, err
	}
	if s.Host, err = os.Hostname(); err == nil {
		err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	}
	if err == nil {
		err = json.NewEncoder(f).Encode(s)
	}
	if err == nil {
		err = os.Rename(f.Name(), filepath.Join(data, ServerFile))
	}
	if err != nil {
		f.Close()           //nolint:errcheck // the first fault is the one to tell
		os.Remove(f.Name()) //nolint:errcheck // as above
		return nil, err
	}
	return f, nil
}

// Find reads which server used the folder last; fs.ErrNotExist where none did.
func Find(data string) (s Server, err error) {
	f, err := os.Open(filepath.Join(data, ServerFile))
	if err != nil {
		return s, err
	}
	defer f.Close()
	if err := json.NewDecoder(f).Decode(&s); err != nil || s.URL == "" {
		return s, fmt.Errorf("%s does not contain the server's address: restart the server, or give --server", f.Name())
	}
	host, _ := os.Hostname() // else it is not the same
	s.Runs = s.Host == host && errors.Is(syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB), syscall.EWOULDBLOCK)
	return s, nil
}
