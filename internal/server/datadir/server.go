package datadir

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// Server is the content of server.json. The server holds a lock on the file while it runs.
type Server struct {
	URL  string `json:"url"`
	PID  int    `json:"pid"`
	Host string `json:"host"` // distinguishes machines that share a home directory

	Socket string `json:"socket,omitempty"` // path of the Unix socket
	CA     string `json:"ca,omitempty"`     // path of the certificate that is served at URL
	Name   string `json:"name,omitempty"`   // server name in that certificate

	Running bool `json:"-"` // the server is running on this machine
}

// Advertise writes server.json, and holds its lock until the returned file is closed. It does not use fsutil, because
// the file must be locked before it is renamed into place.
func Advertise(dataDir string, s Server) (*os.File, error) {
	f, err := os.CreateTemp(dataDir, "."+ServerFile+"-*") // mode 0600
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
		err = os.Rename(f.Name(), filepath.Join(dataDir, ServerFile))
	}
	if err != nil {
		_ = f.Close()
		_ = os.Remove(f.Name())
		return nil, err
	}
	return f, nil
}

// Find reads server.json. It returns fs.ErrNotExist if no server has used the directory.
func Find(dataDir string) (s Server, err error) {
	f, err := os.Open(filepath.Join(dataDir, ServerFile))
	if err != nil {
		return s, err
	}
	defer f.Close()
	if err := json.NewDecoder(f).Decode(&s); err != nil || s.URL == "" {
		return s, fmt.Errorf("%s does not contain the server's address: restart the server, or give --server", f.Name())
	}
	host, _ := os.Hostname() // On error, the server counts as not running.
	// A running server holds an exclusive lock on the file, so an attempt to take a shared lock fails.
	s.Running = s.Host == host && errors.Is(syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB), syscall.EWOULDBLOCK)
	return s, nil
}
