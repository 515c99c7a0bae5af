/* Preloaded into ashlar-pve: kills it right after it has sent a request, to a manager or to the data client.
 * The file in KILL_AFTER says how many requests are left. The process that takes the last one removes the file. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

static ssize_t count(int descriptor, ssize_t sent) {
    const char *path = getenv("KILL_AFTER");
    struct stat status;
    if (sent <= 0 || !path || strcmp(program_invocation_short_name, "ashlar-pve") != 0) return sent;
    if (fstat(descriptor, &status) != 0 || !S_ISSOCK(status.st_mode) || stat(path, &status) != 0) return sent;
    /* The number is the size of the file. */
    if (status.st_size > 1) {
        if (truncate(path, status.st_size - 1) != 0) abort();
        return sent;
    }
    if (unlink(path) != 0) abort();
    return raise(SIGKILL);
}

#define NEXT(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

ssize_t write(int to, const void *data, size_t length) { return count(to, NEXT(write)(to, data, length)); }
ssize_t writev(int to, const struct iovec *parts, int length) { return count(to, NEXT(writev)(to, parts, length)); }
ssize_t send(int to, const void *data, size_t length, int flags) { return count(to, NEXT(send)(to, data, length, flags)); }
ssize_t sendmsg(int to, const struct msghdr *message, int flags) { return count(to, NEXT(sendmsg)(to, message, flags)); }
