package fence

import (
	"fmt"
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// instruction is struct bpf_insn of linux/bpf.h, on a little-endian machine. Elsewhere the kernel
// rejects the program, and tasks run unfenced.
type instruction struct {
	op        uint8
	registers uint8 // source<<4 | destination
	offset    int16
	value     int32
}

// filter assembles the program that cgroup v2 runs on every access to a device. Its argument, in register
// 1, is struct bpf_cgroup_dev_ctx: access<<16 | type, major and minor, of 32 bits each. It returns 1 to
// allow.
//
// The program is equivalent to:
//
//	if type == BPF_DEVCG_DEV_CHAR {
//		if major == deny[0].Major && minor == deny[0].Minor { return 0 }
//		if major == deny[1].Major && minor == deny[1].Minor { return 0 }
//		...
//	}
//	return 1
func filter(deny []Device) []instruction {
	// The eBPF register numbers.
	const result, request, kind, major, minor = 0, 1, 2, 3, 4
	// load reads the argument's field at a byte offset into a register.
	load := func(to uint8, offset int16) instruction {
		return instruction{op: unix.BPF_LDX | unix.BPF_MEM | unix.BPF_W, registers: request<<4 | to, offset: offset}
	}
	// skipUnless jumps over the next skip instructions unless a register holds value.
	skipUnless := func(register uint8, value uint32, skip int16) instruction {
		return instruction{op: unix.BPF_JMP | unix.BPF_JNE | unix.BPF_K, registers: register, offset: skip, value: int32(value)}
	}
	setResult := func(value int32) instruction {
		return instruction{op: unix.BPF_ALU64 | unix.BPF_MOV | unix.BPF_K, registers: result, value: value}
	}
	exit := instruction{op: unix.BPF_JMP | unix.BPF_EXIT}

	program := []instruction{
		load(kind, 0),
		{op: unix.BPF_ALU | unix.BPF_AND | unix.BPF_K, registers: kind, value: 0xffff}, // Keep only the type.
		skipUnless(kind, unix.BPF_DEVCG_DEV_CHAR, int16(6*len(deny))),                  // Each rule below has 6 instructions.
	}
	for _, d := range deny {
		// Reloading the registers for each rule keeps the verifier from tracking the values that earlier rules
		// excluded.
		program = append(program,
			load(major, 4),
			skipUnless(major, d.Major, 4), // to the next rule
			load(minor, 8),
			skipUnless(minor, d.Minor, 2), // to the next rule
			setResult(0),                  // deny
			exit,
		)
	}
	return append(program, setResult(1), exit)
}

// attachFilter attaches the program to a cgroup, which keeps it until the cgroup is removed. The programs
// of its ancestors apply too.
func attachFilter(dir string, deny []Device) error {
	group, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer group.Close()
	program, license := filter(deny), new(byte) // no license: it calls no kernel helper
	var pinned runtime.Pinner                   // the kernel takes their addresses as integers
	defer pinned.Unpin()
	pinned.Pin(&program[0])
	pinned.Pin(license)
	fd, err := bpf(unix.BPF_PROG_LOAD, &struct {
		kind, length     uint32
		program, license uint64
	}{
		unix.BPF_PROG_TYPE_CGROUP_DEVICE,
		uint32(len(program)),
		uint64(uintptr(unsafe.Pointer(&program[0]))), //nolint:gosec // It is pinned.
		uint64(uintptr(unsafe.Pointer(license))),     //nolint:gosec // It is pinned.
	})
	if err != nil {
		return fmt.Errorf("cannot load the eBPF device filter: %w", err)
	}
	defer unix.Close(fd) //nolint:errcheck // the cgroup has its own reference
	_, err = bpf(unix.BPF_PROG_ATTACH, &struct{ target, program, kind, flags uint32 }{
		uint32(group.Fd()), uint32(fd), unix.BPF_CGROUP_DEVICE, unix.BPF_F_ALLOW_MULTI,
	})
	if err != nil {
		return fmt.Errorf("cannot attach the eBPF device filter to %s: %w", dir, err)
	}
	return nil
}

// attachSecondFilter adds a filter to the one that Deny attached, unless there are two already.
func attachSecondFilter(dir string, deny []Device) error {
	group, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer group.Close()
	ids, err := attachedFilters(group)
	if err != nil || len(ids) > 1 {
		return err
	}
	if len(ids) == 0 {
		return fmt.Errorf("cgroup %s has no device filter", dir)
	}
	fd, err := openFilter(ids[0]) // Detaching needs this call, so attach nothing where it is forbidden.
	if err != nil {
		return err
	}
	unix.Close(fd) //nolint:errcheck // only opened
	return attachFilter(dir, deny)
}

// detachSecondFilter undoes attachSecondFilter.
func detachSecondFilter(dir string) error {
	group, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer group.Close()
	ids, err := attachedFilters(group)
	if err != nil || len(ids) < 2 {
		return err
	}
	fd, err := openFilter(ids[1])
	if err != nil {
		return err
	}
	defer unix.Close(fd) //nolint:errcheck // only opened
	_, err = bpf(unix.BPF_PROG_DETACH, &struct{ target, program, kind uint32 }{uint32(group.Fd()), uint32(fd), unix.BPF_CGROUP_DEVICE})
	if err != nil {
		return fmt.Errorf("cannot detach the eBPF device filter from %s: %w", dir, err)
	}
	return nil
}

// attachedFilters returns the IDs of a cgroup's own device filters, in the order in which they were attached.
func attachedFilters(group *os.File) ([]uint32, error) {
	ids := make([]uint32, 64) // BPF_CGROUP_MAX_PROGS
	var pinned runtime.Pinner
	defer pinned.Unpin()
	pinned.Pin(&ids[0])
	query := struct {
		target, kind, queryFlags, attachFlags uint32
		ids                                   uint64
		count, _                              uint32
		_                                     [4]uint64 // Newer kernels write a revision into these fields.
	}{
		target: uint32(group.Fd()),
		kind:   unix.BPF_CGROUP_DEVICE,
		ids:    uint64(uintptr(unsafe.Pointer(&ids[0]))), //nolint:gosec // It is pinned.
		count:  uint32(len(ids)),
	}
	if _, err := bpf(unix.BPF_PROG_QUERY, &query); err != nil {
		return nil, fmt.Errorf("cannot list the eBPF device filters of %s: %w", group.Name(), err)
	}
	return ids[:query.count], nil
}

func openFilter(id uint32) (fd int, err error) {
	if fd, err = bpf(unix.BPF_PROG_GET_FD_BY_ID, &id); err != nil {
		return 0, fmt.Errorf("cannot open eBPF device filter %d: %w", id, err)
	}
	return fd, nil
}

// bpf calls bpf(2). attr is the leading fields of the command's member of union bpf_attr.
func bpf[T any](command uintptr, attr *T) (int, error) {
	for {
		fd, _, errno := unix.Syscall(unix.SYS_BPF, command, uintptr(unsafe.Pointer(attr)), unsafe.Sizeof(*attr)) //nolint:gosec // a system call
		switch errno {
		case 0:
			return int(fd), nil
		case unix.EAGAIN, unix.EINTR: // the verifier gives up when a signal is pending
		default:
			return 0, errno
		}
	}
}
