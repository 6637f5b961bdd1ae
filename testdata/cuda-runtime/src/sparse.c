// Preloaded into llama.cpp, which maps and populates its whole GGUF. The holes of a sparse file would fill the page cache,
// so a large one is mapped as the zero page instead. llama.cpp does not read its header through that mapping.
#define _GNU_SOURCE
#include <dlfcn.h>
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

// llama.cpp clears gigabytes of KV cache for its layers on the CPU. Dropping the pages of its heap has the same effect.
void *memset(void *to, int byte, size_t size) {
	static void *(*real)(void *, int, size_t);
	if (!real) real = dlsym(RTLD_NEXT, "memset");
	size_t head = -(size_t)to % 4096, pages = (size - head) / 4096 * 4096;
	if (byte || size < 16 << 20 || madvise((char *)to + head, pages, MADV_DONTNEED)) return real(to, byte, size);
	real((char *)to + head + pages, 0, size - head - pages);
	return real(to, 0, head);
}

// Kernels do nothing, so a buffer holds whatever was copied there before. llama.cpp would take that for its choice of
// experts. Zeros are what these weights would give.
int cudaMemcpyAsync(void *to, const void *from, size_t size, int kind, void *stream) {
	const int deviceToHost = 2;
	if (kind == deviceToHost) memset(to, 0, size);
	return 0;
}
