// A preloaded library that models a store which misses the page cache, on a disk with one queue.
// Each read of a RocksDB table or blob file takes READ_MICROSECONDS, after the reads that came before it.
#define _GNU_SOURCE
#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static long long idle_at_microseconds;

// RocksDB's own threads read in sequence, which the kernel's read-ahead makes cheap.
static int is_random_read_of_store(int descriptor) {
  char link[40], path[4096] = "", thread[16];
  prctl(PR_GET_NAME, thread);
  snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
  if (strncmp(thread, "rocksdb", 7) == 0 || readlink(link, path, sizeof path - 1) < 0) return 0;
  return strstr(path, ".sst") || strstr(path, ".blob");
}

static void wait_for_disk(void) {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  long long now = time.tv_sec * 1000000LL + time.tv_nsec / 1000;
  pthread_mutex_lock(&lock);
  long long done = idle_at_microseconds = (idle_at_microseconds > now ? idle_at_microseconds : now) + READ_MICROSECONDS;
  pthread_mutex_unlock(&lock);
  time = (struct timespec){done / 1000000, done % 1000000 * 1000};
  while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &time, NULL) == EINTR) {
  }
}

ssize_t pread64(int descriptor, void *data, size_t size, off64_t offset) {
  if (is_random_read_of_store(descriptor)) wait_for_disk();
  return syscall(SYS_pread64, descriptor, data, size, offset);
}

ssize_t pread(int descriptor, void *data, size_t size, off_t offset) { return pread64(descriptor, data, size, offset); }
