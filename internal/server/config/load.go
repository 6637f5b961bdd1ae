package config

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/gpupool/gpupool/internal/input"
)

// Load reads a configuration file, all of whose entries must be valid.
func Load(path string) (Config, error) {
	c, err := LoadValid(path)
	return c, cmp.Or(err, c.Refused.Err())
}

// LoadValid reads a configuration file as the server does. A bad entry of a list is no error: it is in Config.Refused.
func LoadValid(path string) (Config, error) {
	b, err := input.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return Config{}, &Error{Msg: fmt.Sprintf("configuration file %s does not exist: correct the path, or omit --config to use the defaults", path)}
	}
	if err != nil {
		return Config{}, &Error{Msg: fmt.Sprintf("cannot read the configuration file: %s", err)}
	}
	return parseValid(path, b)
}

// Parse is Load for the content of a file. Errors name the file, the line and the key.
func Parse(name string, b []byte) (Config, error) {
	c, err := parseValid(name, b)
	return c, cmp.Or(err, c.Refused.Err())
}

func parseValid(name string, b []byte) (Config, error) {
	c := Default()
	root, err := input.ParseYAML(name, b)
	if err == nil {
		err = decodeSections(root, &c)
	}
	if err != nil {
		return Config{}, &Error{Msg: err.Error()}
	}
	if err := c.Check(); err != nil {
		return Config{}, locate(root, err)
	}
	c.decodeEntries(root)
	c.Warnings = slices.Concat(zeroLimits(root, "tenant"), zeroLimits(root, "team"), c.tenantPatterns())
	return c, nil
}
