# A guest of 512 bytes. It boots from its disk, writes numbered blocks to it, and checks every block that it wrote.
#
# Block 1 + N % 64 holds the number N 127 times, and then the id of the boot that wrote it. The guest prints to the serial
# line: "B ID N" at its boot, where N is the highest number on the disk; "W ID N" when the write of N was acknowledged;
# "K ID C" for a key with the code C, from the keyboard or the serial line; "X ID N" if block N is not as it was written.
# After an "X" it also fills block 65. It switches itself off when its power button is pressed.
        .code16
        .set BUFFER, 0x8000
        .set BLOCKS, 64
        .set READ, 0x42
        .set WRITE, 0x43
        .set SERIAL, 0x3f8
        .set ACPI, 0x600                # status, and behind it the enable and control registers of a q35
        .set BUTTON, 0x100

start:  xor %ax, %ax
        mov %ax, %ds
        mov %ax, %es
        mov %ax, %ss
        mov $0x7c00, %sp
        cld
        sti
        mov %dl, drive
        rdtsc
        mov %eax, id
        mov $ACPI + 2, %dx
        mov $BUTTON, %ax
        out %ax, %dx

        xor %ebp, %ebp                  # %ebp: the number in hand
highest: mov $READ, %ah
        call block
        mov BUFFER, %eax
        cmp last, %eax
        jbe 1f
        mov %eax, last
1:      inc %bp
        cmp $BLOCKS, %bp
        jb highest

        mov last, %ebp
        mov $BLOCKS, %cx
earlier: call check
        sub $1, %ebp
        jb 1f
        loop earlier
1:      mov last, %ebp
        mov $'B', %al
        call line

next:   hlt
        mov $ACPI, %dx
        in %dx, %ax
        test $BUTTON, %ax
        jz 1f
        mov $ACPI + 4, %dx
        mov $0x2000, %ax
        out %ax, %dx
1:      mov $SERIAL + 5, %dx
        in %dx, %al
        test $1, %al
        jz 1f
        mov $SERIAL, %dx
        in %dx, %al
        call key
1:      mov $1, %ah
        int $0x16
        jz 1f
        mov $0, %ah
        int $0x16
        call key
1:      call check
        inc %ebp
        mov %ebp, %eax
        mov $BUFFER, %di
        mov $127, %cx
        rep stosl
        mov id, %eax
        stosl
        mov $WRITE, %ah
        call block
        jc stuck
        mov $'W', %al
        call line
        jmp next
stuck:  hlt                             # a failed write may or may not be on the disk
        jmp stuck

key:    push %ebp
        movzbl %al, %ebp
        mov $'K', %al
        call line
        pop %ebp
        ret

check:  pushal
        mov $READ, %ah
        call block
        jc stuck
        mov %ebp, %eax
        mov $BUFFER, %di
        mov $127, %cx
        repe scasl
        je 1f
        mov $'X', %al
        call line
        movw $BLOCKS + 1, lba
        movb $'X', BUFFER
        mov $WRITE, %ah
        call disk
1:      popal
        ret

block:  mov %bp, %bx                    # reads or writes, as %ah says, the block of %ebp
        and $BLOCKS - 1, %bx
        inc %bx
        mov %bx, lba
disk:   pushal
        movw $1, count
        mov $0, %al
        mov $packet, %si
        mov drive, %dl
        int $0x13
        popal
        ret

line:   call put                        # prints %al, the id and %ebp
        mov id, %ebx
        call number
        mov %ebp, %ebx
        call number
        mov $'\r', %al
        call put
        mov $'\n', %al
put:    pushal
        mov $SERIAL, %dx
        out %al, %dx
        popal
        ret

number: mov $' ', %al
        call put
        mov $8, %si
1:      rol $4, %ebx
        mov %bl, %al
        and $15, %al
        cmp $10, %al
        sbb $0x69, %al
        das
        call put
        dec %si
        jnz 1b
        ret

packet: .word 16
count:  .word 1, BUFFER, 0
lba:    .quad 0
id:     .long 0
last:   .long 0
drive:  .byte 0
        .org 510
        .word 0xaa55
