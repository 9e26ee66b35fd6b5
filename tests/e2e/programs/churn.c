/* churn MEGABYTES: several threads change their memory in every way they can, and check it against a record.
 *
 * Each line on standard input is answered with "ok", after all memory has been checked.  Its first character sets what
 * the threads do from then on: 'w' they only write, 'u' they also discard and unmap, 'a' they also remap and fork.
 * A wrong page is reported on standard output and ends the program with status 1.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

enum { PAGE = 4096, WORDS = PAGE / 8, THREADS = 3, REGIONS = 4, FILE_PAGES = 64 };

struct region {
    uint64_t *words;
    uint32_t *seeds; /* by page; 0 stands for zeros */
    int is_split;    /* whether it consists of several mappings, which mremap need not accept */
};

struct worker {
    pthread_mutex_t lock;
    struct region regions[REGIONS];
    unsigned random;
    int pipe[2];
};

static struct worker workers[THREADS];
static size_t pages;
static volatile char mode = 'w';
static int file;

static void fail(const char *what) {
    printf("failed: %s (%m)\n", what);
    fflush(stdout);
    _exit(1);
}

static uint64_t word_of(uint32_t seed, int index) { return seed * (0x9e3779b97f4a7c15 + 2 * index); }

static void fill(uint64_t *page, uint32_t seed) {
    for (int index = 0; index < WORDS; index++) page[index] = word_of(seed, index);
}

static void check(struct region *region, size_t first, size_t count) {
    for (size_t page = first; page < first + count; page++)
        for (int index = 0; index < WORDS; index++) {
            uint64_t *word = &region->words[page * WORDS + index];
            if (*word != word_of(region->seeds[page], index)) {
                printf("wrong: %p holds %lx, seed %x\n", (void *)word, *word, region->seeds[page]);
                fflush(stdout);
                _exit(1);
            }
        }
}

static void *map(void *at, size_t count) {
    int flags = MAP_PRIVATE | MAP_ANONYMOUS | (at ? MAP_FIXED : 0);
    void *mapped = mmap(at, count * PAGE, PROT_READ | PROT_WRITE, flags, -1, 0);
    if (mapped == MAP_FAILED) fail("mmap");
    return mapped;
}

/* Fills a new mapping.  It has a gap on either side, so that the kernel joins it with no other. */
static void create(struct region *region, unsigned *random) {
    char *mapped = map(NULL, pages + 2);
    munmap(mapped, PAGE), munmap(mapped + (pages + 1) * PAGE, PAGE);
    region->words = (uint64_t *)(mapped + PAGE), region->is_split = 0;
    for (size_t page = 0; page < pages; page++)
        fill(region->words + page * WORDS, region->seeds[page] = page % 16 ? rand_r(random) : 0);
}

static void fork_and_check(struct region *region, size_t page, size_t count) {
    int status;
    pid_t child = fork();
    if (child == 0) check(region, page, count), _exit(0);
    if (child < 0 || waitpid(child, &status, 0) != child || status) fail("the child");
}

static void step(struct worker *self) {
    struct region *region = &self->regions[rand_r(&self->random) % REGIONS];
    size_t count = 1 + rand_r(&self->random) % 32, page = rand_r(&self->random) % (pages - count);
    uint64_t *at = region->words + page * WORDS, buffer[WORDS];
    uint32_t seed = rand_r(&self->random);
    int choice = rand_r(&self->random) % (mode == 'w' ? 800 : mode == 'u' ? 960 : 1000);
    int is_splittable = region == self->regions;
    check(region, page, count);
    if (choice < 500) {
        fill(at, region->seeds[page] = seed);
    } else if (choice < 550) {
        fill(at, region->seeds[page] = 0);
    } else if (choice < 750) {
        fill(buffer, region->seeds[page] = seed);
        if (write(self->pipe[1], buffer, PAGE) != PAGE || read(self->pipe[0], at, PAGE) != PAGE) fail("the pipe");
    } else if (choice < 800) {
        if (pread(file, at, count * PAGE, 0) != (ssize_t)count * PAGE) fail("pread");
        for (size_t one = 0; one < count; one++) region->seeds[page + one] = one + 1;
    } else if (choice < 950) {
        count = 1 + count / 16;
        if (madvise(at, count * PAGE, MADV_DONTNEED)) fail("madvise");
        memset(region->seeds + page, 0, count * sizeof *region->seeds);
    } else if (choice < 958 && is_splittable) {
        map(at, count), region->is_split = 1;
        memset(region->seeds + page, 0, count * sizeof *region->seeds);
    } else if (choice < 960) {
        if (region != self->regions) return; /* the others are left for the rounds to converge on */
        munmap(region->words, pages * PAGE);
        create(region, &self->random);
    } else if (choice < 990) { /* swap two pages */
        if (!is_splittable) return;
        region->is_split = 1;
        size_t other = page + count;
        void *spare = map(NULL, 1), *places[] = {at, spare, region->words + other * WORDS, at, spare, NULL};
        places[5] = places[2];
        for (int move = 0; move < 6; move += 2) {
            int flags = MREMAP_MAYMOVE | MREMAP_FIXED | (move < 4 ? MREMAP_DONTUNMAP : 0);
            if (mremap(places[move], PAGE, PAGE, flags, places[move + 1]) == MAP_FAILED) fail("mremap");
        }
        seed = region->seeds[page], region->seeds[page] = region->seeds[other], region->seeds[other] = seed;
    } else if (choice < 995) {
        if (region->is_split || region == &self->regions[REGIONS - 1]) return;
        void *target = map(NULL, pages);
        if (mremap(region->words, pages * PAGE, pages * PAGE, MREMAP_MAYMOVE | MREMAP_FIXED, target) == MAP_FAILED)
            fail("mremap of a region");
        region->words = target;
    } else {
        fork_and_check(region, 0, pages);
    }
}

static void *work(void *argument) {
    for (struct worker *self = argument;; usleep(1000)) {
        pthread_mutex_lock(&self->lock);
        step(self);
        pthread_mutex_unlock(&self->lock);
    }
    return NULL;
}

/* The file has the pages with the seeds 1, 2, and so on.  It is read past the page cache where that is possible. */
static void open_file(void) {
    char path[] = "/var/tmp/churn-XXXXXX";
    uint64_t buffer[WORDS];
    int written = mkstemp(path);
    for (int page = 0; page < FILE_PAGES; page++)
        if (fill(buffer, page + 1), write(written, buffer, PAGE) != PAGE) fail("the file");
    close(written);
    if ((file = open(path, O_RDONLY | O_DIRECT)) < 0) file = open(path, O_RDONLY);
}

int main(int argc, char **argv) {
    char line[64];
    pthread_t thread;
    if (argc != 2) return 2;
    pages = ((size_t)atoi(argv[1]) << 20) / PAGE / THREADS / REGIONS;
    open_file();
    for (struct worker *one = workers; one < workers + THREADS; one++) {
        one->random = getpid() + (one - workers);
        for (struct region *region = one->regions; region < one->regions + REGIONS; region++)
            region->seeds = calloc(pages, sizeof *region->seeds), create(region, &one->random);
        if (pipe(one->pipe) || pthread_mutex_init(&one->lock, NULL) || pthread_create(&thread, NULL, work, one))
            fail("a thread");
    }
    for (puts("ready"); fflush(stdout), fgets(line, sizeof line, stdin); puts("ok")) {
        for (struct worker *one = workers; one < workers + THREADS; one++) {
            pthread_mutex_lock(&one->lock);
            for (struct region *region = one->regions; region < one->regions + REGIONS; region++) check(region, 0, pages);
            pthread_mutex_unlock(&one->lock);
        }
        mode = line[0];
    }
    return 0;
}
