package config

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/input"
)

// Load reads a configuration file.
func Load(path string) (Config, error) {
	b, err := input.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return Config{}, &Error{Msg: fmt.Sprintf("configuration file %s does not exist: correct the path, or omit --config to use the defaults", path)}
	}
	if err != nil {
		return Config{}, &Error{Msg: fmt.Sprintf("cannot read the configuration file: %s", err)}
	}
	return Parse(path, b)
}

// Parse reads the content of a configuration file. Errors name the file, the line and the key.
func Parse(name string, b []byte) (Config, error) {
	c := Default()
	root, err := input.ParseYAML(name, b)
	if err == nil {
		err = root.Decode(&c)
	}
	if err != nil {
		return Config{}, &Error{Msg: err.Error()}
	}
	for i := range c.Pools {
		c.Pools[i].Mode = cmp.Or(c.Pools[i].Mode, string(work.Dynamic))
	}
	for i, n := range c.Kubernetes.Neighbours {
		c.Kubernetes.Neighbours[i].Lease = cmp.Or(n.Lease, Duration(5*time.Minute))
	}
	err = c.Check()
	if invalid, ok := errors.AsType[*Error](err); ok {
		return Config{}, &Error{Msg: root.Find(invalid.key).Errorf("%s", invalid).Error()}
	}
	return c, err
}
