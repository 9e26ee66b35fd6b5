program records
  implicit none
  integer :: n, total
  character(20) :: command

  open (10, file='totals', access='direct', recl=4)
  open (11, status='scratch')
  write (10, rec=1) 0
  do n = 1, 30
    write (command, '(a, i0)') './step ', n
    call execute_command_line(command)
    read (10, rec=1) total
    write (10, rec=1) total + n
    write (10, rec=n + 1) total
    write (11, *) total
  end do
  rewind (11)
  do n = 1, 30
    read (11, *) total
    print *, n, total
  end do
end program
