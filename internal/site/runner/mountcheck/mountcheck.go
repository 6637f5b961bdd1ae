// Package mountcheck keeps a container's runtime from reaching, on a task's behalf, what the task's account cannot.
//
// The runtime is root while it mounts volumes, creates missing mount points and enters the working directory. Any of
// those paths can lead into a volume, directly or through the image's symbolic links. So this package follows each of
// them as the runtime will, but with the account's permissions inside volumes, and creates what is missing as the
// account. Its input is the final OCI runtime configuration, which has the mounts in their real order.
//
// A check costs a few system calls for each path component. A path can still change between the check and the mount.
package mountcheck

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/people"
)

// Tripwire is the source and destination of a mount that cannot succeed, and that Filter removes. A container that has
// it does not start unless it was checked.
const Tripwire = "/dev/null/gpupool-mount-check-did-not-run" //nolint:gosec // It is a path, not a credential.

// config is the part of an OCI runtime configuration that is checked (runtime-spec, config.md).
type config struct {
	Root    struct{ Path string }
	Mounts  []ociMount
	Process struct {
		Cwd  string
		User struct {
			GID            uint32
			AdditionalGids []uint32
		}
	}
}

type ociMount struct {
	Destination, Type, Source string
	Options                   []string
}

func (m ociMount) has(option string) bool { return slices.Contains(m.Options, option) }

// Filter checks an OCI runtime configuration for an account, and returns the configuration to run. volumes are the
// resolved sources of the mounts that the task chose. The caller must be root.
func Filter(document []byte, account work.User, volumes []string) ([]byte, error) {
	var c config
	if err := json.Unmarshal(document, &c); err != nil {
		return nil, fmt.Errorf("the container's configuration cannot be read: %w", err)
	}
	v := &view{account: account, volumes: volumes, mounts: []mount{{at: "/", kind: image, root: c.Root.Path}}}
	defer v.close()
	for _, source := range volumes {
		if err := v.checkSource(source); err != nil {
			return nil, fmt.Errorf("volume %s: %w", source, err)
		}
	}
	var kept []int
	for i, m := range c.Mounts {
		keep, err := v.add(m)
		if err != nil {
			return nil, fmt.Errorf("cannot mount at %s: %w", m.Destination, err)
		}
		if keep {
			kept = append(kept, i)
		}
	}
	cwd, err := v.resolve(c.Process.Cwd, directory)
	if err == nil {
		err = v.enter(cwd)
	}
	if err != nil {
		return nil, fmt.Errorf("working directory %s: %w; give another --dir", c.Process.Cwd, err)
	}
	if err := v.checkGroups(append(c.Process.User.AdditionalGids, c.Process.User.GID)); err != nil {
		return nil, err
	}
	return rewrite(document, kept, cwd)
}

// rewrite keeps the mounts with the given indexes, and sets the working directory. All other fields stay as they are.
func rewrite(document []byte, kept []int, cwd string) ([]byte, error) {
	var whole map[string]json.RawMessage
	var parts struct {
		Mounts  []json.RawMessage
		Process map[string]json.RawMessage
	}
	for _, into := range []any{&whole, &parts} {
		if err := json.Unmarshal(document, into); err != nil {
			return nil, err
		}
	}
	var mounts []json.RawMessage
	for _, i := range kept {
		mounts = append(mounts, parts.Mounts[i])
	}
	// These values hold nothing that could fail to encode.
	parts.Process["cwd"], _ = json.Marshal(cwd)
	whole["process"], _ = json.Marshal(parts.Process)
	whole["mounts"], _ = json.Marshal(mounts)
	return json.Marshal(whole)
}

// checkSource repeats the server's check of a volume, because pulling the image can take minutes.
func (v *view) checkSource(source string) error {
	var resolved string
	err := people.As(&v.account, func() (err error) {
		resolved, err = filepath.EvalSymlinks(source)
		return err
	})
	if err != nil || resolved != source {
		return fmt.Errorf("it changed while the container was created, or %s can no longer reach it", people.Describe(v.account))
	}
	return nil
}

// checkGroups refuses an image that would put the account into other groups. podman and runc look a GID up as a name
// in the container's /etc/group first, so the line "1000:x:27:" turns the group 1000 into 27.
func (v *view) checkGroups(gids []uint32) error {
	own := []string{strconv.FormatUint(uint64(v.account.GID), 10)}
	for _, gid := range v.account.Groups {
		own = append(own, strconv.FormatUint(uint64(gid), 10))
	}
	refuse := func(gid string) error {
		return fmt.Errorf("the container's /etc/group would put %s into the group %q: rename the groups there whose names are numbers",
			people.Describe(v.account), gid)
	}
	for _, gid := range gids {
		if text := strconv.FormatUint(uint64(gid), 10); !slices.Contains(own, text) {
			return refuse(text)
		}
	}
	groups, err := v.readFile("/etc/group")
	if err != nil {
		return fmt.Errorf("the container's /etc/group: %w", err)
	}
	for line := range strings.Lines(string(groups)) {
		fields := strings.Split(strings.TrimSpace(line)+"::", ":") // NAME:PASSWORD:GID, padded in case it is short.
		if slices.Contains(own, fields[0]) && !slices.Contains(own, fields[2]) {
			return refuse(fields[2])
		}
	}
	return nil
}

// readFile returns the content of a small file in the container, or nothing if there is none.
func (v *view) readFile(path string) (content []byte, err error) {
	const maxSize = 64 << 20
	if path, err = v.resolve(path, nothing); err != nil {
		return nil, err
	}
	p := v.locate(path)
	err = v.access(p, func(host string) error {
		info, err := os.Stat(host)
		if err != nil {
			return err
		}
		if !info.Mode().IsRegular() || info.Size() > maxSize {
			return fs.ErrInvalid
		}
		content, err = os.ReadFile(host)
		return err
	})
	if err != nil && !isMissing(err) {
		return nil, fmt.Errorf("expected a regular file that %s can read", people.Describe(v.account))
	}
	return content, nil
}
