// Devices, memory and the ledger. Device memory is host memory that gets pages only where something is written.
#include "standin.h"

#include <algorithm>
#include <atomic>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <cuda.h>
#include <dlfcn.h>
#include <fcntl.h>
#include <map>
#include <mutex>
#include <sstream>
#include <sys/mman.h>
#include <unistd.h>
#include <vector>

namespace standin {
namespace {

const size_t PAGE = 4096, MIB = 1 << 20;

// As in the NVML mock's mock.h. Its own copy of the code must hold the slot: a second one would drop the record lock.
struct Place { unsigned gpu, gi, ci; };
struct Slot { std::atomic<unsigned> pid, gpu, gi, ci, mib, changes; };

// Bytes, in the file $CUDA_STANDIN_STATS/PID.
struct Counters { std::atomic<int64_t> device, peak, pinned, registered, toDevice, toHost; };

Counters unpublished, *counters = &unpublished;
struct Context { Slot *slot; int64_t bytes; bool open; } contexts[16]; // by ordinal
int contextDevice = -1;                                               // the first that was opened
std::recursive_mutex mutex;
auto &regions = *new std::map<char *, Region>; // never destroyed: frees arrive during exit

long setting(const char *name, long otherwise) { return getenv(name) ? atol(getenv(name)) : otherwise; }
size_t roundUp(size_t n, size_t unit) { return (n + unit - 1) / unit * unit; }

template <class Result = int, class... Args> Result nvml(const char *name, Args... args) {
	static void *library = dlopen("libnvidia-ml.so.1", RTLD_NOW | RTLD_DEEPBIND);
	void *function = library ? dlsym(library, name) : nullptr;
	if (!function) fprintf(stderr, "CUDA stand-in: no %s; put the NVML mock on LD_LIBRARY_PATH\n", name), abort();
	return ((Result(*)(Args...))function)(args...);
}

std::vector<Device> findDevices() {
	nvml("nvmlInit_v2");
	std::vector<Device> found;
	const char *visible = getenv("CUDA_VISIBLE_DEVICES");
	std::istringstream names(visible ? visible : "0,1,2,3,4,5,6,7");
	for (std::string name; getline(names, name, ',');) {
		Device d{};
		if (isdigit(name[0]) ? nvml("nvmlDeviceGetHandleByIndex_v2", atoi(name.c_str()), &d.handle)
				     : nvml("nvmlDeviceGetHandleByUUID", name.c_str(), &d.handle))
			break;
		char uuid[96], *digit = uuid + 4;
		nvml("nvmlDeviceGetIndex", d.handle, &d.index);
		nvml("nvmlDeviceGetName", d.handle, d.name, 96);
		nvml("nvmlDeviceGetUUID", d.handle, uuid, 96);
		nvml("nvmlDeviceGetCudaComputeCapability", d.handle, &d.major, &d.minor);
		for (auto &byte : d.uuid) digit += *digit == '-', sscanf(digit, "%2hhx", &byte), digit += 2;
		found.push_back(d);
	}
	return found;
}

std::vector<Device> &devices() {
	static auto &all = *new std::vector<Device>(findDevices());
	return all;
}

void publishCounters() {
	const char *dir = getenv("CUDA_STANDIN_STATS");
	int fd = dir ? open((dir + ("/" + std::to_string(getpid()))).c_str(), O_RDWR | O_CREAT | O_TRUNC, 0644) : -1;
	if (fd < 0) return;
	if (ftruncate(fd, sizeof(Counters)) == 0) counters = (Counters *)mmap(0, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
	close(fd);
}

// A driver's pinned pages are resident. Here they are lazy, so one small file is mapped often enough for /proc to show as much.
void showResident() {
	const size_t unit = 16 * MIB;
	static int file = memfd_create("pinned", MFD_CLOEXEC);
	static auto &views = *new std::vector<void *>;
	size_t wanted = (counters->pinned + (setting("CUDA_STANDIN_THIN", 0) ? counters->registered.load() : 0)) / unit;
	if (views.empty() && ftruncate(file, unit)) perror("CUDA stand-in: ftruncate"), abort();
	while (views.size() < wanted) views.push_back(mmap(0, unit, PROT_READ, MAP_SHARED | MAP_POPULATE, file, 0));
	while (views.size() > wanted) munmap(views.back(), unit), views.pop_back();
}

bool isOnDevice(Kind k) { return k == DEVICE || k == RESERVED; }
bool isLazy(Kind k) { return isOnDevice(k) || k == PINNED || k == REGISTERED_SPARSE; }

// As on a GPU, touching memory that is not mapped is fatal, even where the copy itself is skipped.
void touch(const void *p, size_t size) { (void)((volatile const char *)p)[0], (void)((volatile const char *)p)[size - 1]; }

} // namespace

int deviceCount() { return devices().size(); }
const Device &device(int ordinal) { return devices().at(ordinal); }
int &currentDevice() { static thread_local int ordinal = std::max(contextDevice, 0); return ordinal; }
uint64_t &capture() { static thread_local uint64_t id; return id; }
uintptr_t newId() { static std::atomic<uintptr_t> next{0x10000}; return next += 64; }
bool hasContext(int ordinal) { return contexts[ordinal].open; }

void memoryInfo(int ordinal, size_t *free, size_t *total) {
	struct { unsigned version; unsigned long long total, reserved, free, used; } m{sizeof m | 2 << 24};
	nvml("nvmlDeviceGetMemoryInfo_v2", device(ordinal).handle, &m);
	*free = m.free, *total = m.total - m.reserved;
}

bool openContext() {
	std::lock_guard lock(mutex);
	int ordinal = currentDevice();
	Context &c = contexts[ordinal];
	if (c.open) return true;
	if (!c.slot) c.slot = nvml<Slot *>("claim_allocation", Place{device(ordinal).index, ~0u, ~0u});
	if (counters == &unpublished) publishCounters();
	c.open = c.slot;
	c.open = c.open && book(setting("CUDA_STANDIN_CONTEXT_MIB", 500) * MIB, ordinal);
	if (c.open && contextDevice < 0) contextDevice = ordinal;
	return c.open;
}

bool book(int64_t bytes, int ordinal) {
	std::lock_guard lock(mutex);
	Context &c = contexts[ordinal];
	if (!c.open && (ordinal != currentDevice() || !openContext())) return false;
	size_t free, total;
	if (bytes > 0 && (memoryInfo(ordinal, &free, &total), free < (size_t)bytes)) {
		if (getenv("CUDA_STANDIN_TRACE")) fprintf(stderr, "CUDA stand-in: out of memory\n");
		return false;
	}
	c.slot->changes++;
	c.slot->mib = (c.bytes += bytes) / MIB;
	c.slot->changes++;
	counters->device += bytes;
	counters->peak = std::max<int64_t>(counters->peak, counters->device);
	return true;
}

void *allocate(size_t size, Kind kind) {
	std::lock_guard lock(mutex);
	size_t unit = kind == PINNED ? PAGE : 2 * MIB;
	size = roundUp(std::max<size_t>(size, 1), unit);
	if (!book(kind == DEVICE ? size : 0, currentDevice())) return nullptr;
	int access = kind == RESERVED ? PROT_NONE : PROT_READ | PROT_WRITE;
	char *raw = (char *)mmap(0, size + unit, access, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
	if (raw == MAP_FAILED) perror("CUDA stand-in: mmap"), abort();
	char *base = (char *)roundUp((size_t)raw, unit);
	munmap(raw, base - raw), munmap(base + size, raw + unit - base);
	madvise(base, size, MADV_NOHUGEPAGE);
	if (kind == PINNED) counters->pinned += size, showResident();
	regions[base] = {base, size, kind, currentDevice()};
	return base;
}

void adopt(void *base, size_t size) {
	std::lock_guard lock(mutex);
	openContext();
	// MADV_FREE works only on private memory, where weights sleep. The KV cache in host memory is shared.
	bool keepsContents = setting("CUDA_STANDIN_THIN", 0) && !madvise(base, size, MADV_FREE);
	if (keepsContents) madvise(base, size, MADV_NOHUGEPAGE), madvise(base, size, MADV_DONTNEED);
	counters->registered += size, showResident();
	regions[(char *)base] = {(char *)base, size, keepsContents ? REGISTERED_SPARSE : REGISTERED};
}

bool release(void *base) {
	std::lock_guard lock(mutex);
	auto node = regions.extract((char *)base);
	if (!node) return !base;
	Region r = node.mapped();
	if (r.kind == DEVICE) book(-r.size, r.ordinal);
	if (r.kind == PINNED) counters->pinned -= r.size;
	if (r.kind >= REGISTERED) counters->registered -= r.size;
	else munmap(base, r.size);
	if (r.kind >= PINNED) showResident();
	return true;
}

Region regionOf(const void *p) {
	std::lock_guard lock(mutex);
	auto after = regions.upper_bound((char *)p);
	if (after == regions.begin()) return {};
	Region r = std::prev(after)->second;
	return p < r.base + r.size ? r : Region{};
}

void fill(void *to, int byte, size_t size) {
	if (capture() || !size) return;
	if (byte || size < 4 * PAGE || !isLazy(regionOf(to).kind)) return (void)memset(to, byte, size);
	touch(to, size);
	char *begin = (char *)to, *end = begin + size;
	char *first = (char *)roundUp((size_t)begin, PAGE), *last = (char *)((size_t)end / PAGE * PAGE);
	memset(begin, 0, first - begin), madvise(first, last - first, MADV_DONTNEED), memset(last, 0, end - last);
}

void copy(void *to, const void *from, size_t size) {
	if (capture() || !size || to == from) return;
	Kind source = regionOf(from).kind, target = regionOf(to).kind;
	if (isOnDevice(source) != isOnDevice(target)) (isOnDevice(target) ? counters->toDevice : counters->toHost) += size;
	static const bool thin = setting("CUDA_STANDIN_THIN", 0);
	if (size < 4 * PAGE) return (void)memmove(to, from, size);
	if (thin && (source == REGISTERED || target == REGISTERED)) return touch(isOnDevice(source) ? from : to, size);
	if (!isLazy(source)) return (void)memmove(to, from, thin && size >= MIB / 4 ? PAGE : size);

	// A page that was never written holds zeros. This needs a host without swap.
	touch(from, size);
	fill(to, 0, size);
	size_t skew = (size_t)from % PAGE;
	std::vector<unsigned char> present(roundUp(skew + size, PAGE) / PAGE);
	mincore((char *)from - skew, skew + size, present.data());
	for (size_t i = 0; i < present.size(); i++) {
		if (!(present[i] & 1)) continue;
		size_t begin = i ? i * PAGE - skew : 0, end = std::min((i + 1) * PAGE - skew, size);
		memcpy((char *)to + begin, (const char *)from + begin, end - begin);
	}
}

int attribute(int which, int ordinal) {
	const Device &d = device(ordinal);
	int sharedKiB = d.major == 9 || d.major == 10 ? 228 : d.minor ? 100 : 164;
#define IS(name) case CU_DEVICE_ATTRIBUTE_##name
	switch (which) {
	IS(COMPUTE_CAPABILITY_MAJOR): return d.major;
	IS(COMPUTE_CAPABILITY_MINOR): return d.minor;
	IS(MULTIPROCESSOR_COUNT): return d.major >= 9 ? 132 : d.minor ? 128 : 108;
	IS(MAX_THREADS_PER_BLOCK): IS(MAX_BLOCK_DIM_X): IS(MAX_BLOCK_DIM_Y): IS(RESERVED_SHARED_MEMORY_PER_BLOCK): return 1024;
	IS(MAX_BLOCK_DIM_Z): return 64;
	IS(MAX_GRID_DIM_X): return INT32_MAX;
	IS(MAX_GRID_DIM_Y): IS(MAX_GRID_DIM_Z): return 65535;
	IS(WARP_SIZE): IS(MAX_BLOCKS_PER_MULTIPROCESSOR): return 32;
	IS(MAX_THREADS_PER_MULTIPROCESSOR): return d.minor ? 1536 : 2048;
	IS(MAX_REGISTERS_PER_BLOCK): IS(MAX_REGISTERS_PER_MULTIPROCESSOR): return 65536;
	IS(MAX_SHARED_MEMORY_PER_BLOCK): return 48 << 10;
	IS(MAX_SHARED_MEMORY_PER_BLOCK_OPTIN): return (sharedKiB - 1) << 10;
	IS(MAX_SHARED_MEMORY_PER_MULTIPROCESSOR): return sharedKiB << 10;
	IS(L2_CACHE_SIZE): return 40 << 20;
	IS(CLOCK_RATE): IS(MEMORY_CLOCK_RATE): return 1500000;
	IS(GLOBAL_MEMORY_BUS_WIDTH): return 5120;
	IS(PCI_BUS_ID): return d.index + 1;
	IS(UNIFIED_ADDRESSING): IS(CAN_MAP_HOST_MEMORY): IS(HOST_REGISTER_SUPPORTED): IS(COOPERATIVE_LAUNCH):
	IS(CAN_USE_HOST_POINTER_FOR_REGISTERED_MEM): IS(VIRTUAL_MEMORY_MANAGEMENT_SUPPORTED): return 1;
	default: return 0;
	}
}

} // namespace standin

// Each generated stub calls this once. Look here first when a new release misbehaves.
extern "C" void standin_stub(const char *name) {
	if (getenv("CUDA_STANDIN_TRACE")) fprintf(stderr, "CUDA stand-in: %s does nothing\n", name);
}
