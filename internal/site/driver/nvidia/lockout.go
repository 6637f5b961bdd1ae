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

	"github.com/gpupool/gpupool/internal/core/work"
)

// Where an admin wants it, the device files of the GPUs are closed to all but root and whoever holds a
// GPU: an access control list (acl(5)) on each file names them. So the kernel refuses a program that
// somebody starts past gpupool.

// lockFile tells the kernel's driver how to make the device files when it is loaded: they are closed
// from the first moment, and NVIDIA's tools, which mend modes that they do not expect, leave them so.
const lockFile = "/etc/modprobe.d/gpupool.conf"

const (
	lockedMode = 0o660
	openMode   = 0o666 // NVIDIA's default
)

// mayOpen lists who may open each device file, beside root.
func (d *Driver) mayOpen() map[string][]uint32 {
	may := map[string][]uint32{}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, r := range d.parts.all() {
		if r.State != standing || r.User == nil || r.User.UID == 0 {
			continue
		}
		nodes := []string{"nvidiactl", "nvidia-uvm", "nvidia-uvm-tools"}
		for _, id := range r.on() {
			if c := d.cards[id]; c != nil {
				nodes = append(nodes, "nvidia"+strconv.Itoa(c.minor()))
			}
		}
		for _, n := range nodes {
			may[n] = append(may[n], r.User.UID)
		}
	}
	for n, uids := range may { // order: each is of its own
		slices.Sort(uids)
		may[n] = slices.Compact(uids)
	}
	return may
}

// minor is the number of a GPU's device file. A change of MIG mode may give it another.
func (c *card) minor() int {
	if c.last != nil && c.last.Minor >= 0 {
		return c.last.Minor
	}
	return c.at.Minor
}

// lockOut gives each device file the list of who may open it. What is right already is left alone.
func (d *Driver) lockOut() error {
	if !d.o.Lock {
		return nil
	}
	d.lockingOut.Lock()
	defer d.lockingOut.Unlock()
	may, gid := d.mayOpen(), keeperGroup()
	files, err := deviceFiles(d.o.Root)
	for _, name := range files {
		if e := closeTo(name, gid, may[filepath.Base(name)]); e != nil {
			err = errors.Join(err, fmt.Errorf("cannot lock %s (nvidia.lock): %w", name, e))
		}
	}
	return err
}

// lockForBoot writes lockFile, so that it stays locked when the driver is loaded anew.
func lockForBoot(root string) error {
	if os.Geteuid() != 0 {
		return errors.New("nvidia.lock needs root: run the server as root, or remove the setting")
	}
	options := fmt.Sprintf("NVreg_DeviceFileUID=0 NVreg_DeviceFileGID=%d NVreg_DeviceFileMode=0%o\n", keeperGroup(), lockedMode)
	text := "# Written by gpupool, as nvidia.lock is set. It removes this file when that is not set any more.\n" +
		"options nvidia " + options + "options nvidia-current " + options // Debian's name for it
	name := below(root, lockFile)
	if was, err := os.ReadFile(name); err == nil && string(was) == text {
		return nil
	}
	err := os.MkdirAll(filepath.Dir(name), 0o755) //nolint:gosec // as all of /etc
	if err == nil {
		err = os.WriteFile(name, []byte(text), 0o644) //nolint:gosec // as above
	}
	return err
}

// Unlock opens the device files to everybody again, if they were locked.
func Unlock(root string) error {
	name := below(root, lockFile)
	if _, err := os.Stat(name); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	files, err := deviceFiles(root)
	for _, f := range files {
		err = errors.Join(err, setList(f, nil), os.Chown(f, 0, 0), os.Chmod(f, openMode))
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
	all, err := filepath.Glob(below(root, "/dev/nvidia*"))
	for _, name := range all {
		if info, err := os.Stat(name); err == nil && !info.IsDir() {
			files = append(files, name)
		}
	}
	return files, err
}

// keeperGroup is the group of the daemon that keeps the driver loaded: it is not root where it has a
// user of its own, and needs the GPUs.
func keeperGroup() int {
	if g, err := user.LookupGroup("nvidia-persistenced"); err == nil {
		if gid, err := strconv.Atoi(g.Gid); err == nil {
			return gid
		}
	}
	return 0
}

func closeTo(name string, gid int, uids []uint32) error {
	info, err := os.Stat(name)
	if err != nil {
		return err
	}
	list := accessList(uids)
	if s, is := info.Sys().(*syscall.Stat_t); is && s.Uid == 0 && int(s.Gid) == gid && info.Mode().Perm() == lockedMode && slices.Equal(listOf(name), list) {
		return nil
	}
	if err := os.Chown(name, 0, gid); err != nil {
		return err
	}
	if len(list) == 0 {
		return errors.Join(setList(name, nil), os.Chmod(name, lockedMode))
	}
	return setList(name, list)
}

// accessAttribute holds a file's access control list.
const accessAttribute = "system.posix_acl_access"

// accessList is such a list as the kernel reads it: read and write for the owner, the group and some
// users, nothing for others. nil: it takes no list to say that.
func accessList(uids []uint32) []byte {
	if len(uids) == 0 {
		return nil
	}
	const (
		owner, one, group, mask, other = 0x01, 0x02, 0x04, 0x10, 0x20

		readWrite = 6
	)
	b := binary.LittleEndian.AppendUint32(nil, 2) // the version
	add := func(tag, may uint16, id uint32) {
		b = binary.LittleEndian.AppendUint16(b, tag)
		b = binary.LittleEndian.AppendUint16(b, may)
		b = binary.LittleEndian.AppendUint32(b, id)
	}
	add(owner, readWrite, math.MaxUint32)
	for _, id := range uids {
		add(one, readWrite, id)
	}
	add(group, readWrite, math.MaxUint32)
	add(mask, readWrite, math.MaxUint32)
	add(other, 0, math.MaxUint32)
	return b
}

func listOf(name string) []byte {
	b := make([]byte, 1<<16)
	n, err := unix.Getxattr(name, accessAttribute, b)
	if err != nil {
		return nil
	}
	return b[:n]
}

func setList(name string, list []byte) error {
	if len(list) > 0 {
		return unix.Setxattr(name, accessAttribute, list, 0)
	}
	if len(listOf(name)) == 0 {
		return nil
	}
	return unix.Removexattr(name, accessAttribute)
}

// openerOf is who may open the GPUs of a part.
func (d *Driver) openerOf(asked *work.User, tenant string) *work.User {
	if asked == nil && d.o.RunsAs != nil {
		return d.o.RunsAs(tenant)
	}
	return asked
}
