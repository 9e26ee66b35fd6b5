#include <stdio.h>
#include <stdlib.h>

static void step(int number)
{
    char command[32];

    snprintf(command, sizeof command, "./step %d", number);
    if (system(command) != 0)
        exit(1);
}
