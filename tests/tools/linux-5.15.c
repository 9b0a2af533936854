/* An LD_PRELOAD library that makes io_uring reject what Linux 5.15 does not have: newer setup flags, sparse file
 * tables, newer opcodes and cancellation flags. The numbers are the kernel's ABI, so old headers suffice to build it. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdarg.h>
#include <stdint.h>
#include <sys/mman.h>

enum { SYS_SETUP = 425, SYS_ENTER = 426, SYS_REGISTER = 427 };
enum { SETUP_FLAGS = 0x7f, REGISTER_FILES2 = 13, REGISTER_LAST = 19 };
enum { OP_ASYNC_CANCEL = 14, OP_LAST = 39, OP_UNKNOWN = 255, OFFSET_OF_ENTRIES = 0x10000000 };

struct entry {
    uint8_t opcode, unused[27];
    uint32_t flags, rest[8];
};

/* The submission entries of the ring that this thread set up last. */
static __thread struct entry *entries;
static __thread uint32_t entry_count;

static long invalid(void)
{
    errno = EINVAL;
    return -1;
}

static void map_entries(int ring, uint32_t count)
{
    if (entry_count > 0)
        munmap(entries, entry_count * sizeof *entries);
    entries = mmap(0, count * sizeof *entries, PROT_READ | PROT_WRITE, MAP_SHARED, ring, OFFSET_OF_ENTRIES);
    entry_count = entries == MAP_FAILED ? 0 : count;
}

/* The kernel completes an entry with an unknown opcode with EINVAL. */
static void spoil_newer_entries(void)
{
    for (struct entry *entry = entries; entry < entries + entry_count; entry++)
        if (entry->opcode > OP_LAST || (entry->opcode == OP_ASYNC_CANCEL && entry->flags != 0))
            entry->opcode = OP_UNKNOWN;
}

long syscall(long number, ...)
{
    static long (*next)(long, ...);
    long word[6], result;
    va_list list;

    va_start(list, number);
    for (int index = 0; index < 6; index++)
        word[index] = va_arg(list, long);
    va_end(list);
    if (!next)
        next = (long (*)(long, ...))dlsym(RTLD_NEXT, "syscall");

    /* In io_uring_params the flags are the third field, and in io_uring_rsrc_register the second. */
    if (number == SYS_SETUP && (((uint32_t *)word[1])[2] & ~SETUP_FLAGS))
        return invalid();
    if (number == SYS_REGISTER && (word[1] > REGISTER_LAST || (word[1] == REGISTER_FILES2 && ((uint32_t *)word[2])[1])))
        return invalid();
    if (number == SYS_ENTER)
        spoil_newer_entries();
    result = next(number, word[0], word[1], word[2], word[3], word[4], word[5]);
    if (number == SYS_SETUP && result >= 0)
        map_entries((int)result, ((uint32_t *)word[1])[0]);
    return result;
}
