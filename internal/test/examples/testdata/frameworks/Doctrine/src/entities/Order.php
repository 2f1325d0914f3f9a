<?php
use Doctrine\ORM\Mapping as ORM;

#[ORM\Entity, ORM\Table(name: 'orders')]
class Order
{
    #[ORM\Id, ORM\Column]
    public int $id;

    // NEXT #[ORM\Column(nullable: true)] public ?string $note;
}
