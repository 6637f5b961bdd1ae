// Package systemd renders and installs the server's systemd service. It implements gpupool service.
package systemd

import (
	_ "embed"
	"fmt"
	"path/filepath"
	"strings"
	"text/template"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// Unit holds the parameters of the unit templates.
type Unit struct {
	Binary string // path of gpupool
	User   string // empty means root, which is required to manage MIG
	Data   string // data directory
	Config string // configuration file
}

//go:embed gpupool.service
var unitText string

// userName matches the values that systemd accepts for User=: a name or a UID.
var userName = lazyregexp.New(`^([A-Za-z_][A-Za-z0-9_-]{0,31}|[0-9]{1,10})$`)

// Check validates the parameters, so that none can break the unit file's syntax.
func (u Unit) Check() error {
	for what, path := range map[string]string{"the program": u.Binary, "the data directory": u.Data, "the configuration file": u.Config} {
		if !filepath.IsAbs(path) || filepath.Clean(path) != path || strings.ContainsAny(path, "\n\"\\$") {
			return fmt.Errorf("%s is %q: systemd needs an absolute path without quotes, backslashes or dollar signs", what, path)
		}
	}
	if u.User != "" && !userName().MatchString(u.User) {
		return fmt.Errorf("invalid user name %q", u.User)
	}
	return nil
}

// Text renders the server's unit file.
func (u Unit) Text() (string, error) { return u.render(unitText) }

func (u Unit) render(text string) (string, error) {
	if err := u.Check(); err != nil {
		return "", err
	}
	if u.User == "root" || u.User == "0" {
		u.User = ""
	}
	t, err := template.New("unit").Funcs(template.FuncMap{"word": quotePath}).Parse(text)
	if err != nil {
		return "", err
	}
	var b strings.Builder
	err = t.Execute(&b, u)
	return b.String(), err
}

// StateDirectory returns the value for StateDirectory=, or "" if systemd cannot manage the data directory.
func (u Unit) StateDirectory() string {
	rel, below := strings.CutPrefix(u.Data, "/var/lib/")
	if !below || strings.Contains(rel, " ") {
		return ""
	}
	return strings.ReplaceAll(rel, "%", "%%")
}

// quotePath escapes a path for use as one argument of ExecStart=.
func quotePath(path string) string {
	path = strings.ReplaceAll(path, "%", "%%")
	if strings.ContainsAny(path, " '\t;") {
		return `"` + path + `"`
	}
	return path
}
