## Below `mosrun --wide`, nproc () is the number of the cluster's processors, unless OMP_NUM_THREADS is set.
## nproc ("all") and nproc ("current") describe the node.
function n = nproc (varargin)
  n = builtin ("nproc", varargin{:});
  counts = sscanf (getenv ("OPENMOSIX_WIDE"), "%d,");
  if (nargin == 0 && numel (counts) == 3 && n >= counts(3) && isempty (getenv ("OMP_NUM_THREADS")) && ! is_in_sandbox ())
    n = counts(2);
  endif
endfunction

## See om_is_wide in wrapper.bash.
function answer = is_in_sandbox ()
  if (isfile ("/proc/self/uid_map"))
    users = sscanf (fileread ("/proc/self/uid_map"), "%f");
    answer = numel (users) < 3 || users(3) == 1;
  else
    answer = ! isfolder ("/proc/self");
  endif
endfunction
