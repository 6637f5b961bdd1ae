package nvidia

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// With nvidia.lock, a POSIX ACL (acl(5)) restricts each device node to root and the users that hold the GPU. The
// kernel then denies access to programs that bypass gpupool.

// modprobeConfig sets the device nodes' owner and mode as kernel module options. The nodes are then restricted from
// boot, and NVIDIA's tools, which reset unexpected modes, leave them so.
const modprobeConfig = "/etc/modprobe.d/gpupool.conf"

const (
	lockedMode = 0o660
	openMode   = 0o666 // NVIDIA's default
)

// allowedUIDs returns the sorted UIDs, other than root, that may open each device node.
func (d *Driver) allowedUIDs() map[string][]uint32 {
	allowed := map[string][]uint32{}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, r := range d.parts.all() {
		if r.State != partActive || r.User == nil || r.User.UID == 0 {
			continue
		}
		nodes := []string{"nvidiactl", "nvidia-uvm", "nvidia-uvm-tools"}
		for _, id := range r.gpuIDs() {
			if c := d.cards[id]; c != nil {
				nodes = append(nodes, "nvidia"+strconv.Itoa(c.minor()))
			}
		}
		for _, n := range nodes {
			allowed[n] = append(allowed[n], r.User.UID)
		}
	}
	for n, uids := range allowed {
		slices.Sort(uids)
		allowed[n] = slices.Compact(uids)
	}
	return allowed
}

// minor returns the N of /dev/nvidiaN, which can change with the MIG mode.
func (c *card) minor() int {
	if c.state != nil && c.state.Minor >= 0 {
		return c.state.Minor
	}
	return c.info.Minor
}

// syncDeviceACLs updates the ACL of each device node to match the current allocations.
func (d *Driver) syncDeviceACLs() error {
	if !d.opts.Lock {
		return nil
	}
	d.aclMu.Lock()
	defer d.aclMu.Unlock()
	allowed := d.allowedUIDs()
	gid := persistencedGID()
	files, err := deviceFiles(d.opts.Root)
	for _, name := range files {
		if e := restrictDevice(name, gid, allowed[filepath.Base(name)]); e != nil {
			err = errors.Join(err, fmt.Errorf("cannot lock %s (nvidia.lock): %w", name, e))
		}
	}
	return err
}

// writeModprobeConfig keeps the device nodes restricted when the kernel module is reloaded.
func writeModprobeConfig(root string) error {
	if os.Geteuid() != 0 {
		return errors.New("nvidia.lock needs root: run the server as root, or remove the setting")
	}
	options := fmt.Sprintf("NVreg_DeviceFileUID=0 NVreg_DeviceFileGID=%d NVreg_DeviceFileMode=0%o\n", persistencedGID(), lockedMode)
	text := "# Written by gpupool, as nvidia.lock is set. It removes this file when that is not set any more.\n" +
		"options nvidia " + options + "options nvidia-current " + options // Debian's name for the module
	name := hostPath(root, modprobeConfig)
	if existing, err := os.ReadFile(name); err == nil && string(existing) == text {
		return nil
	}
	err := os.MkdirAll(filepath.Dir(name), 0o755) //nolint:gosec // the usual mode in /etc
	if err == nil {
		err = os.WriteFile(name, []byte(text), 0o644) //nolint:gosec // as above
	}
	return err
}

// Unlock restores the default permissions of the device nodes, if gpupool restricted them.
func Unlock(root string) error {
	name := hostPath(root, modprobeConfig)
	if _, err := os.Stat(name); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	files, err := deviceFiles(root)
	for _, f := range files {
		err = errors.Join(err, setACL(f, nil), os.Chown(f, 0, 0), os.Chmod(f, openMode)) //nolint:gosec // the driver's own mode
	}
	if err == nil {
		err = os.Remove(name)
	}
	if err != nil {
		return fmt.Errorf("cannot unlock the GPUs' device nodes: %w", err)
	}
	return nil
}

func deviceFiles(root string) (files []string, err error) {
	all, err := filepath.Glob(hostPath(root, "/dev/nvidia*"))
	for _, name := range all {
		if info, err := os.Stat(name); err == nil && !info.IsDir() {
			files = append(files, name)
		}
	}
	return files, err
}

// persistencedGID returns the group of nvidia-persistenced, which needs the GPUs and may run as its own user. Without
// that group it returns root's.
func persistencedGID() int {
	if g, err := user.LookupGroup("nvidia-persistenced"); err == nil {
		if gid, err := strconv.Atoi(g.Gid); err == nil {
			return gid
		}
	}
	return 0
}

func restrictDevice(name string, gid int, uids []uint32) error {
	info, err := os.Stat(name)
	if err != nil {
		return err
	}
	list := encodeACL(uids)
	if s, ok := info.Sys().(*syscall.Stat_t); ok &&
		s.Uid == 0 &&
		int(s.Gid) == gid &&
		info.Mode().Perm() == lockedMode &&
		slices.Equal(getACL(name), list) {
		return nil
	}
	if err := os.Chown(name, 0, gid); err != nil {
		return err
	}
	if len(list) == 0 {
		return errors.Join(setACL(name, nil), os.Chmod(name, lockedMode)) //nolint:gosec // for root and the device's group
	}
	return setACL(name, list)
}

// aclXattr is the extended attribute that holds a file's ACL.
const aclXattr = "system.posix_acl_access"

// encodeACL returns an ACL in the kernel's format that grants read and write access to the owner, the group and
// uids. Without uids it returns nil, because the file mode suffices.
func encodeACL(uids []uint32) []byte {
	if len(uids) == 0 {
		return nil
	}
	const (
		owner     = 0x01
		namedUser = 0x02
		group     = 0x04
		mask      = 0x10
		other     = 0x20

		readWrite = 6
	)
	b := binary.LittleEndian.AppendUint32(nil, 2) // the version
	add := func(tag, perm uint16, id uint32) {
		b = binary.LittleEndian.AppendUint16(b, tag)
		b = binary.LittleEndian.AppendUint16(b, perm)
		b = binary.LittleEndian.AppendUint32(b, id)
	}
	// Only the entries of named users have an ID. The others carry MaxUint32, which is ACL_UNDEFINED_ID.
	add(owner, readWrite, math.MaxUint32)
	for _, id := range uids {
		add(namedUser, readWrite, id)
	}
	add(group, readWrite, math.MaxUint32)
	add(mask, readWrite, math.MaxUint32)
	add(other, 0, math.MaxUint32)
	return b
}

func getACL(name string) []byte {
	b := make([]byte, 1<<16)
	n, err := unix.Getxattr(name, aclXattr, b)
	if err != nil {
		return nil
	}
	return b[:n]
}

func setACL(name string, list []byte) error {
	if len(list) > 0 {
		return unix.Setxattr(name, aclXattr, list, 0)
	}
	if len(getACL(name)) == 0 {
		return nil
	}
	return unix.Removexattr(name, aclXattr)
}
