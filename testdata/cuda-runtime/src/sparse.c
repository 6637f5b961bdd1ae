// Preloaded into llama.cpp, which maps and populates its whole GGUF. The holes of a sparse file would fill the page cache,
// so a large one is mapped as the zero page instead. llama.cpp does not read its header through that mapping.
#define _GNU_SOURCE
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

void *mmap(void *at, size_t size, int access, int flags, int fd, off_t offset) {
	struct stat s;
	if (size < 64 << 20 || access != PROT_READ || fstat(fd, &s) || s.st_blocks * 512 > s.st_size / 16)
		return (void *)syscall(SYS_mmap, at, size, access, flags, fd, offset);
	void *zeros = (void *)syscall(SYS_mmap, at, size, access, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0L);
	madvise(zeros, size, MADV_HUGEPAGE);
	return zeros;
}
