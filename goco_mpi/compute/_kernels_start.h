/* Keep the floating-point mode of the process when an extension is loaded.
 *
 * With flags such as -Ofast, compilers link start-up code that flushes subnormal numbers to zero, also those of numpy.
 * A constructor with a priority runs before that code, and the function that initializes the module after it.
 */
#ifdef __ELF__
#include <fenv.h>

static fenv_t mode_before;
static int is_mode_saved;

__attribute__((constructor(101))) static void save_float_mode(void)
{
    is_mode_saved = fegetenv(&mode_before) == 0;
}

static void restore_float_mode(void)
{
    if (is_mode_saved)
        fesetenv(&mode_before);
    is_mode_saved = 0;
}
#else
static void restore_float_mode(void) {}
#endif
