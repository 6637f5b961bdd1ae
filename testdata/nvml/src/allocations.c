/*
 * GPU memory that real processes hold: a table in a file that all of them map. A process owns a slot while it has a record
 * lock on it, which the kernel drops when the process dies. Nothing here waits for a lock, because owners get stopped by
 * signals.
 */
#include "mock.h"

#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

static const size_t SIZE = MAX_ALLOCATIONS * sizeof(struct allocation);

/* The table stays open in a process that owns a slot: closing any descriptor of the file would drop its lock. */
static struct allocations owned;
static struct allocation *mine; // the last that this process claimed; it has one for each GPU that it uses
static char claimed[MAX_ALLOCATIONS];

int open_allocations(struct allocations *a, int create) {
	char path[4096];
	path_of("MOCK_NVML_ALLOCATIONS", "allocations", path);
	a->fd = open(path, O_RDWR | O_CLOEXEC | (create ? O_CREAT : 0), 0600);
	if (a->fd < 0) return 0;
	int whole = lseek(a->fd, 0, SEEK_END) == (off_t)SIZE || (create && ftruncate(a->fd, (off_t)SIZE) == 0);
	a->slot = whole ? mmap(NULL, SIZE, PROT_READ | PROT_WRITE, MAP_SHARED, a->fd, 0) : MAP_FAILED;
	if (a->slot == MAP_FAILED) close(a->fd);
	return a->slot != MAP_FAILED;
}

static struct flock lock_of(unsigned slot) { return (struct flock){.l_type = F_WRLCK, .l_whence = SEEK_SET, .l_start = slot, .l_len = 1}; }

/* holder returns the PID of a slot's owner as the caller sees it, 0 if it is in another container, and -1 if there is none. */
static int holder(const struct allocations *a, unsigned slot) {
	/* A slot that was just taken over still has its last owner's memory, so its owner takes a second lock when it is ready. */
	struct flock lock = lock_of(MAX_ALLOCATIONS + slot);
	if (a->slot[slot].pid == 0) return -1;
	if (claimed[slot]) return getpid();
	return fcntl(a->fd, F_GETLK, &lock) == 0 && lock.l_type != F_UNLCK ? lock.l_pid : -1;
}

int is_live(const struct allocations *a, unsigned slot) { return holder(a, slot) >= 0; }

struct allocation *claim_allocation(struct place p) {
	if (!mine && !open_allocations(&owned, 1)) return NULL;
	for (unsigned i = 0; i < MAX_ALLOCATIONS; i++) {
		struct flock lock = lock_of(i);
		if (claimed[i] || fcntl(owned.fd, F_SETLK, &lock) < 0) continue;
		claimed[i] = 1;
		mine = &owned.slot[i];
		mine->mib = 0;
		mine->gpu = p.gpu;
		mine->gi = p.gi;
		mine->ci = p.ci;
		mine->pid = (unsigned)getpid();
		lock = lock_of(MAX_ALLOCATIONS + i);
		return fcntl(owned.fd, F_SETLK, &lock) == 0 ? mine : NULL;
	}
	return NULL;
}

unsigned add_allocations(unsigned gpu, struct proc out[MAX_PROCS], unsigned n) {
	struct allocations a = owned;
	if (!mine && !open_allocations(&a, 0)) return n;
	for (unsigned i = 0; i < MAX_ALLOCATIONS && n < MAX_PROCS; i++) {
		struct allocation *s = &a.slot[i];
		int pid = s->gpu == gpu ? holder(&a, i) : -1;
		if (pid >= 0) out[n++] = (struct proc){(unsigned)pid, gpu, s->gi, s->ci, s->mib, 0, 0};
	}
	if (!mine) munmap(a.slot, SIZE), close(a.fd);
	return n;
}
