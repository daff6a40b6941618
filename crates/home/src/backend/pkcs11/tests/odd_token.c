/* SoftHSM2 with what other tokens do. Each oddity is on while a file of its name is in the directory of the
 * test. `REAL` is the path of SoftHSM2's library. */

#include <dlfcn.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

typedef unsigned long ul;

/* CK_FUNCTION_LIST of PKCS#11 2.40, in which the standard fixes the order of the functions. */
enum { OPEN_SESSION = 12, FIND_OBJECTS_INIT = 26, SIGN = 43, GENERATE_RANDOM = 64, FUNCTIONS = 68 };
struct list {
    unsigned char version[2];
    void *functions[FUNCTIONS];
};

struct attribute {
    ul type;
    void *value;
    ul length;
};

typedef ul find_objects_init(ul session, struct attribute *template, ul count);
typedef ul open_session(ul slot, ul flags, void *application, void *notify, ul *session);
typedef ul sign(ul session, unsigned char *data, ul length, unsigned char *signature, ul *room);
typedef ul generate_random(ul session, unsigned char *random, ul length);

enum {
    FUNCTION_FAILED = 0x06,
    DEVICE_REMOVED = 0x32,
    SESSION_COUNT = 0xb1,
    TEMPLATE_INCONSISTENT = 0xd1,
    TOKEN_WRITE_PROTECTED = 0xe2,
    BUFFER_TOO_SMALL = 0x150,
    FUNCTION_REJECTED = 0x200,
    KEY_TYPE = 0x100,
    READ_WRITE = 2
};

static struct list *real, odd;

static FILE *oddity(const char *name) {
    char path[4096];
    snprintf(path, sizeof path, "%s/%s", getenv("COSIGNER_TEST_TOKENS"), name);
    return fopen(path, "r");
}

static int has(const char *name) {
    FILE *file = oddity(name);
    if (file) fclose(file);
    return file != NULL;
}

static ul odd_open_session(ul slot, ul flags, void *application, void *notify, ul *session) {
    if (!(flags & READ_WRITE) && has("opens-none-that-only-reads")) return FUNCTION_FAILED;
    if ((flags & READ_WRITE) && has("is-write-protected")) return TOKEN_WRITE_PROTECTED;
    if ((flags & READ_WRITE) && has("opens-no-more-that-write")) return SESSION_COUNT;
    return ((open_session *) real->functions[OPEN_SESSION])(slot, flags, application, notify, session);
}

static ul odd_find_objects_init(ul session, struct attribute *template, ul count) {
    for (ul index = 0; index < count; index++)
        if (template[index].type == KEY_TYPE && has("rejects-search-by-key-type")) return TEMPLATE_INCONSISTENT;
    return ((find_objects_init *) real->functions[FIND_OBJECTS_INIT])(session, template, count);
}

static ul odd_sign(ul session, unsigned char *data, ul length, unsigned char *signature, ul *room) {
    ul longest, answer;
    if (signature && has("is-dead")) return DEVICE_REMOVED;
    if (has("must-not-sign")) abort();
    FILE *file = signature ? oddity("signs-at-most") : NULL;
    if (file) {
        int read = fscanf(file, "%lu %lx", &longest, &answer);
        fclose(file);
        if (read == 2 && length > longest) {
            /* Every answer but this one ends the operation, as a signature does. */
            if (answer != BUFFER_TOO_SMALL)
                ((sign *) real->functions[SIGN])(session, data, 1, signature, room);
            return answer;
        }
    }
    return ((sign *) real->functions[SIGN])(session, data, length, signature, room);
}

static ul odd_generate_random(ul session, unsigned char *random, ul length) {
    if (has("is-dead")) return DEVICE_REMOVED;
    if (has("gives-no-random-numbers")) return FUNCTION_REJECTED;
    return ((generate_random *) real->functions[GENERATE_RANDOM])(session, random, length);
}

ul C_GetFunctionList(struct list **list) {
    void *library = dlopen(REAL, RTLD_NOW);
    ul (*get)(struct list **) = library ? dlsym(library, "C_GetFunctionList") : NULL;
    if (!get || get(&real)) return FUNCTION_FAILED;
    odd = *real;
    odd.functions[OPEN_SESSION] = odd_open_session;
    odd.functions[FIND_OBJECTS_INIT] = odd_find_objects_init;
    odd.functions[SIGN] = odd_sign;
    odd.functions[GENERATE_RANDOM] = odd_generate_random;
    *list = &odd;
    return 0;
}
