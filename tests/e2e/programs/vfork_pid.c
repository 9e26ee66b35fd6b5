/* Exits with 0 if a child of vfork, which needs home before it ends, has kept its PID. */
#include <fcntl.h>
#include <unistd.h>

int main(void) {
    static volatile pid_t first;
    pid_t child = vfork();
    if (!child) {
        first = getpid();
        _exit(open("/sys/class/net/lo/mtu", O_RDONLY) < 0);
    }
    return child != first;
}
